"""``sotbus setup --cluster``, with stand-ins for ssh and Slurm. tests/slurm has the real ones."""

import json
import os
import socket

import pytest
import tomli
from support.agent_program import install_program
from support.agent_world import conversation
from support.config_files import load_config
from support.setup_home import setup_home

from sotbus.config.pool import VERSION

SSH = """\
#!/bin/sh
case " $* " in *" -O check "*) exit 255 ;; esac
while [ $# -gt 2 ]; do shift; done
echo "$1 agent=$SSH_AUTH_SOCK other=$OTHER" >> "$HOME/logins"
cd "$HOME/remote" || exit
[ ! -e ssh-error ] || { /bin/cat ssh-error >&2; exit 255; }
[ ! -e profile ] || . ./profile
PATH=$PWD:/usr/bin:/bin SHELL=/bin/true exec /bin/sh -c "$2"
"""

MACHINE = f'[box]\nmachine_id = "{"a" * 32}"\n'


@pytest.fixture
def home(tmp_path):
    with setup_home(tmp_path) as home:
        home.write("bin/ssh", SSH).chmod(0o755)
        install_remote(home, "squeue")
        install_remote(home, "sacct")
        yield home


def install_remote(home, program, error="", status=0):
    home.write(f"remote/{program}", f"#!/bin/sh\nprintf %s '{error}' >&2\nexit {status}\n").chmod(0o755)


def logins(home):
    log = home.path / "logins"
    return log.read_text().splitlines() if log.exists() else []


def files(home):
    return sorted(path for path in home.path.rglob("*") if path.name != "logins")


def test_clusters_are_added_kept_and_removed(home):
    install_program(home.bin, "claude")
    shown = home.run("setup", "--yes", "--cluster", "hpc", SSH_AUTH_SOCK=str(home.path / "agent"), OTHER="1")
    assert all(text in shown for text in ('clusters = ["hpc"]', 'enable the plugin "slurm"', "SSH_AUTH_SOCK"))
    assert "Warning" not in shown
    assert tomli.loads(home.config.read_text())["plugin"] == {"slurm": {"clusters": ["hpc"]}}
    rules = json.loads((home.path / ".claude/settings.json").read_text())["permissions"]["allow"]
    assert not [rule for rule in rules if "run" in rule or "ssh" in rule]
    assert "SSH_AUTH_SOCK" in home.record.with_suffix(".env").read_text()

    home.run("setup", "--yes", "--cluster", "ann@lab", "--cluster", "ann@lab")
    assert "up to date" in home.run("setup", "--yes")
    checks = {check["name"]: check["text"] for check in json.loads(home.run("doctor", "--json"))}  # and no fault
    assert checks["clusters"].startswith("hpc, ann@lab")
    assert logins(home) == [f"{name} agent={home.path}/agent other=" for name in ("hpc", "ann@lab")]

    assert "unfinished" not in home.run("setup", "--yes", "--no-cluster", "hpc")
    assert load_config(home.config).clusters == ("ann@lab",)
    home.run("setup", "--remove", "--yes")
    assert (load_config(home.config).plugin_tables, len(logins(home))) == ({}, 2)


@pytest.mark.slow
def test_the_users_table_and_clusters_stay(home):
    before = f'plugins = ["filesystem", "slurm"]\n{MACHINE}[plugin.slurm]\ninterval_s = 90\nclusters = ["mine"]\n'
    home.write(home.config, before)
    home.run("setup", "--yes", "--cluster", "hpc", "--cluster", "mine")
    assert load_config(home.config).plugin_tables == {"slurm": {"interval_s": 90, "clusters": ["mine", "hpc"]}}
    home.run("setup", "--remove", "--yes")
    assert home.config.read_text() == before


@pytest.mark.slow
def test_a_running_node_follows_a_new_cluster_and_its_removal_names_the_jobs(home):
    home.run("setup", "--yes")
    install_remote(home, "sacct", "Slurm accounting storage is disabled", 1)
    assert "Warning: hpc has no Slurm accounting" in home.run("setup", "--yes", "--cluster", "hpc")
    home.write("remote/sbatch", "#!/bin/sh\necho Submitted batch job 7\n").chmod(0o755)
    install_remote(home, "squeue", "Unable to contact slurm controller", 1)  # so that the job stays unfinished
    assert "slurm:7@hpc" in home.run("run", "--to", "human", "--json", "--", "ssh", "hpc", "sbatch x.sh")

    plan, _, result = home.run("setup", "--yes", "--no-cluster", "hpc").partition("Done.")
    assert ("1 unfinished job" in plan, "1 unfinished job" in result) == (True, True)
    assert "plugin" not in tomli.loads(home.config.read_text())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("first", "second", "is_warned"),
    [("{alive}", "$$", True), ("{alive}", "{alive}", False), ("$$", "$$", False)],
    ids=["left running", "reused", "stopped at logout"],
)
def test_setup_warns_if_each_login_leaves_an_ssh_agent(home, first, second, is_warned):
    profile = f"export SSH_AGENT_PID={first}; [ ! -e seen ] || SSH_AGENT_PID={second}; : > seen\n"
    home.write("remote/profile", profile.format(alive=os.getpid()))
    assert ("ssh-agent" in home.run("setup", "--yes", "--cluster", "hpc")) == is_warned


@pytest.mark.slow
def test_a_node_with_only_a_cluster_takes_the_ssh_agent_of_a_new_login(home):
    home.run("setup", "--yes", "--cluster", "hpc", SSH_AUTH_SOCK=f"{home.environ['XDG_RUNTIME_DIR']}/gone")
    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind(f"{home.environ['XDG_RUNTIME_DIR']}/new")
        agent.listen()
        home.run("track", "--to", "human", "slurm:7@hpc", status=1, SSH_AUTH_SOCK=agent.getsockname(), TEST_COLD="1")
        assert logins(home)[-1] == f"hpc agent={agent.getsockname()} other="


@pytest.mark.never_rerun
@pytest.mark.parametrize(
    ("program", "error", "status", "cause", "remedy"),
    [
        ("ssh", "Host key verification failed.", 255, "Host key", "run 'ssh hpc' and check the host key"),
        ("ssh", "ann@hpc: Permission denied (keyboard-interactive).", 255, "Permission denied", "control master"),
        ("ssh", "ssh: Could not resolve hostname hpc", 255, "Could not resolve", "check the name"),
        ("squeue", "squeue: not found", 127, "squeue was not found on hpc", "module load slurm"),
        ("squeue", "Unable to contact slurm controller", 1, "on hpc, squeue failed: Unable", "scontrol ping"),
    ],
    ids=["host key", "second factor", "unknown host", "no Slurm", "controller"],
)
def test_a_failed_check_logs_in_once_and_changes_nothing(home, program, error, status, cause, remedy):
    if program == "ssh":
        home.write("remote/ssh-error", f"{error}\r\n")
    else:
        install_remote(home, program, error, status)
    before = files(home)
    shown = home.run("setup", "--yes", "--cluster", "hpc", "--cluster", "lab", status=1)
    assert all(text in shown for text in (cause, remedy, "nothing was changed")), shown
    assert (len(logins(home)), files(home)) == (1, before)


@pytest.mark.parametrize("name", ["", "-oProxyCommand=true", "a b", "a;b", "hpc:22", "ssh://hpc", "hpc\n"])
def test_a_malformed_destination_is_refused_before_any_login(home, name):
    before = files(home)
    assert "expected HOST or USER@HOST" in home.run("setup", "--yes", "--cluster=hpc", f"--cluster={name}", status=1)
    assert (logins(home), files(home)) == ([], before)


@pytest.mark.quick
@pytest.mark.parametrize(
    ("words", "error"),
    [
        (["--no-cluster", "hpc"], "not a configured cluster"),
        (["--cluster", "hpc", "--no-cluster", "hpc"], "both"),
        (["--remove", "--cluster", "hpc"], "only be combined"),
        (["--remove", "--no-cluster", "hpc"], "only be combined"),
    ],
)
def test_contradictory_options_are_refused(home, words, error):
    assert error in home.run("setup", "--yes", *words, status=2)
    assert logins(home) == []


def test_a_guest_of_a_login_pool_refers_to_the_first_host(home):
    pool = {"version": VERSION, "hosts": "vm,head", "first": "head", "stamp": "", "node": {}, "agents": []}
    pool |= {"systemd": False, "permissions": True, "job_variables": [], "job_cgroups": []}
    home.write(home.config.with_name("pool.json"), json.dumps(pool))
    assert "the first host" in home.run("setup", "--yes", "--cluster", "hpc", status=2)
    assert logins(home) == []


@pytest.mark.slow
def test_the_greeting_names_the_clusters(desk):
    agents = desk.claude(conversation(1)), desk.codex(conversation(2))
    config = desk.nodes.config / "sotbus/config.toml"
    config.parent.mkdir(parents=True, exist_ok=True)
    config.write_text('extra_plugins = ["slurm"]\n[plugin.slurm]\nclusters = ["hpc", "ann@lab"]\n')
    for agent in agents:
        assert "Slurm (hpc/ann@lab): sotbus run -- ssh hpc 'cd DIR && sbatch FILE'" in agent.hook("start")
    config.write_text('extra_plugins = ["slurm"]\n[plugin.slurm]\nclusters = "hpc"\n')  # the node reports it
    assert "commands or sbatch" in agents[0].hook("start")
