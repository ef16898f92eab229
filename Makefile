# Every target runs in .venv, which is created on first use. PYTHON= chooses its Python.
# This file must work with the tools of macOS: GNU make 3.81, bash 3.2 and BSD's commands.
VENV := .venv
BIN := $(VENV)/bin
PIP := $(BIN)/python -m pip --disable-pip-version-check --quiet
# With exec, a SIGTERM to make reaches pytest instead of ending only the recipe's shell.
PYTEST := exec $(BIN)/python -m pytest
# The suite that has the target's name; see tests/support/suites.py. ARGS= adds paths or options for pytest.
SUITE = $(PYTEST) -q --suite=$@
CORES = $(shell nproc 2>/dev/null || getconf _NPROCESSORS_ONLN 2>/dev/null || echo 1)
# Tests often wait for a process or a lock, so it takes several workers to keep a core busy.
# Each worker collects every test first, so more than 16 gain nothing.
WORKERS ?= $(shell workers=$$((2 * $(CORES))); echo $$((workers < 16 ? workers : 16)))

# The versions of everything in .venv.
LOCK := requirements-dev.txt
# An isolated build would ignore the lock, and take the newest hatchling.
INSTALL := $(PIP) install --constraint $(LOCK) --no-build-isolation

# The virtual environment of Snakemake, whose many dependencies stay out of .venv.
SNAKEMAKE ?= $(VENV)/snakemake

export PYTHONDONTWRITEBYTECODE :=

.PHONY: demo test medium slow compat wheel faults kills other-faults lab lab-slow slurm slurm-slow macos soak nights questions harness bench bench-tiny spec-map tiers versions lock docs pictures lint types clean

demo: $(VENV)/.run        ## sessions ask, wake and reply, on one node and across two; a job wakes its session
	@$(BIN)/python demo/demo.py

test: $(VENV)/.compiled   ## the unit tests, and integration tests of each promise and feature
	$(SUITE) -n $(WORKERS) --dist worksteal $(ARGS)

medium: $(VENV)/.compiled  ## the other integration tests, and scans of the source
	$(SUITE) -n $(WORKERS) --dist worksteal --durations 10 $(ARGS)

slow: $(VENV)/.compiled   ## the slowest integration tests
	$(SUITE) -n $(WORKERS) --dist worksteal --durations 10 $(ARGS)

compat: $(VENV)/.dev      ## the data of each release; the manual of the last, and an upgrade from it. They come from git history
	$(SUITE) -n 3 --dist loadfile $(ARGS)

wheel: $(VENV)/.dev       ## the wheel and the sdist, installed and used as a newcomer would
	$(SUITE) $(ARGS)

faults: kills other-faults  ## killed processes, failing disks and hostile peers

# These count system calls, not time, so they can run in parallel.
kills: $(VENV)/.dev       ## SIGKILL between each pair of system calls; prints points x operations
	$(SUITE) -rfEP -n 2 --dist loadgroup $(ARGS)

other-faults: $(VENV)/.dev  ## the remaining fault tests, in one process
	$(SUITE) -s $(ARGS)

lab: $(VENV)/.dev         ## each kind of mail in each layout of tests/layouts, real NFS and power cuts; the boxes often wait for leases and links
	$(SUITE) -n 3 --dist loadfile $(ARGS)

lab-slow: $(VENV)/.dev    ## the lab's long runs, such as seven boxes with each kind of hub; ONLY=hub-fs selects by name
	$(SUITE) -n 2 --dist loadgroup $(ONLY:%=-k %) $(ARGS)

slurm: $(VENV)/.dev       ## jobs on real Slurm, with sshd and submitit in private namespaces; needs root, and mostly waits
	$(SUITE) -n 3 --dist loadfile $(ARGS)

slurm-slow: $(VENV)/.dev $(SNAKEMAKE)/bin/snakemake  ## Snakemake, and a laptop that sleeps; needs root, slurmdbd and mariadb-server
	SOTBUS_TEST_SNAKEMAKE="$(abspath $(SNAKEMAKE))" $(SUITE) -n 3 $(ARGS)

macos: $(VENV)/.compiled  ## integration tests with the macOS back end, on a simulated Mac; MORE=--all runs them all
	$(BIN)/python tests/on_macos.py -q -n $(WORKERS) --dist worksteal $(MORE)

soak: $(VENV)/.dev        ## a million messages among three nodes with faults, 50,000 asks, 200 power cuts; MESSAGES=, ASKS=, CUTS=, SEED=
	@$(BIN)/python -m compileall -q sotbus plugins tests/lab tests/support  # a guest cannot cache bytecode
	@PYTHONPATH=tests $(BIN)/python -m soak $(MESSAGES:%=--messages %) $(CUTS:%=--cuts %) $(SEED:%=--seed %) \
		$(ASKS:%=--asks %) $(LINKED:%=--linked) $(SURVIVOR:%=--survivor %) $(FOLDER:%=--folder %)

nights: $(VENV)/.dev      ## generated nights with faults, for 30 minutes; MINUTES=, NIGHTS=, SEED=, STORY=FILE, SHORTEN=1, PLANT=
	@$(BIN)/python -m compileall -q sotbus plugins
	@PYTHONPATH=tests $(BIN)/python -m nights $(MINUTES:%=--minutes %) $(NIGHTS:%=--nights %) $(SEED:%=--seed %) \
		$(SHORTEN:%=--shorten) $(PLANT:%=--plant %) $(STORY)

questions: $(VENV)/.dev   ## generated runs of a service and its askers, with faults; RUNS=, SEED=, AT_ONCE=
	@$(BIN)/python -m compileall -q sotbus plugins
	@PYTHONPATH=tests $(BIN)/python -m questions $(RUNS:%=--runs %) $(SEED:%=--seed %) $(AT_ONCE:%=--at-once %)

harness: $(VENV)/.dev     ## the real agents, installed by npm and pip; PROGRAMS=DIR keeps them in DIR
	@PROGRAMS="$(PROGRAMS)" PYTHONPATH=tests $(BIN)/python -m harness

bench: $(VENV)/.bench     ## speed, as ratios in one run; a missed limit is compared with the last release
	$(BIN)/python -m benchmarks

bench-tiny: $(VENV)/.bench  ## every benchmark at a tiny size, without judging times
	$(BIN)/python -m benchmarks --tiny

spec-map: $(VENV)/.dev    ## map each statement of the specification to its tests
	$(BIN)/python tests/spec/spec_map.py

tiers: $(VENV)/.dev       ## check that a suite runs each test, and that make test keeps each promise
	$(BIN)/python tests/tiers.py

versions: $(VENV)/.dev    ## the main job with the oldest dependencies, and with the newest on newer Pythons (PYTHONS=)
	$(BIN)/python demo/doors.py >/dev/null
	$(BIN)/python tests/versions.py $(PYTHONS)

# It does not need .dev, which a lock that conflicts with pyproject.toml could not install.
UPGRADE ?= --upgrade
lock: $(VENV)/bin/python  ## renew the lock for every supported Python; UPGRADE= keeps the versions that still fit
	@$(INSTALL) uv
	$(BIN)/uv pip compile pyproject.toml --quiet --all-extras --universal --python-version 3.11 $(UPGRADE) \
		--no-annotate --custom-compile-command 'make lock' --output-file $(LOCK)

docs: $(VENV)/.dev        ## regenerate the command reference, the table of obstacles and the plugin tutorial's code
	$(BIN)/python docs/generate_commands.py
	$(BIN)/python docs/generate_statuses.py
	$(BIN)/python docs/generate_examples.py

pictures: $(VENV)/.dev    ## regenerate the screenshot of sotbus top; needs tmux
	$(BIN)/python demo/pictures.py docs/top.svg

lint: $(VENV)/.dev
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/codespell

types: $(VENV)/.dev
	$(BIN)/mypy

$(VENV)/bin/python:
	@sh bin/make_venv.sh $(VENV) $(PYTHON)

$(VENV)/.builder: $(LOCK) $(VENV)/bin/python
	@$(INSTALL) hatchling editables && touch $@

$(VENV)/.run: pyproject.toml $(VENV)/.builder
	@$(INSTALL) -e . && $(BIN)/python -m compileall -q sotbus plugins && touch $@

$(VENV)/.dev: pyproject.toml $(VENV)/.builder
	@$(INSTALL) -e '.[dev]' && $(BIN)/python -m compileall -q sotbus plugins && touch $@ $(VENV)/.run

$(VENV)/.bench: $(VENV)/.dev
	@$(INSTALL) -e '.[bench]' && touch $@

$(SNAKEMAKE)/bin/snakemake: | $(VENV)/bin/python
	@$(BIN)/python -m venv $(SNAKEMAKE)
	@$(SNAKEMAKE)/bin/pip --disable-pip-version-check --quiet install snakemake snakemake-executor-plugin-slurm

# pytest caches each rewritten test module. Without this step, every worker would rewrite the same ones at once.
$(VENV)/.compiled: $(shell find tests/unit tests/integration -name 'test_*.py') | $(VENV)/.dev
	@($(PYTEST) --collect-only -qqq $? >/dev/null); touch $@

clean:
	rm -rf $(VENV) .mypy_cache .ruff_cache .hypothesis dist
