"""Each way to write a hook works alike in the node and in commands, or its plugin is refused in all of them."""

import textwrap

import pluggy
import pytest
from support.distributions import lay_out

from sotbus import api

HEAD = """
import functools, os
from sotbus.api import BaseHarness, hookimpl

class Tide(BaseHarness):
    name = "tide"
    programs = ("tide",)

def answer(hook):
    with open(os.environ["WITNESS"], "a") as file:
        print(hook, file=file)
    return Tide() if hook == "sotbus_harness" else None
"""

LOCK, DELIVERY, HARNESS = HOOKS = ("sotbus_lock_manager", "sotbus_delivery", "sotbus_harness")

FUNCTION = "def HOOK(): return answer('HOOK')\n"
GENERATOR = "def HOOK(): yield answer('HOOK')\n"
RENAMED = "@hookimpl(specname='HOOK')\ndef other_HOOK(): return answer('HOOK')\n"

# The source of one hook. Those with "staticmethod" or "classmethod" are put in a class.
CALLED = {
    "specname": RENAMED,
    "staticmethod": f"@staticmethod\n@hookimpl\n{FUNCTION}",
    "classmethod": "@classmethod\n@hookimpl\ndef HOOK(cls): return answer('HOOK')\n",
    "calls a cache": "@hookimpl\ndef HOOK(cached=functools.cache(answer)): return cached('HOOK')\n",
}
REFUSED = {
    "wrapper": (f"@hookimpl(wrapper=True)\n{GENERATOR}", "has wrapper=True"),
    "hookwrapper": (f"@hookimpl(hookwrapper=True)\n{GENERATOR}", "has hookwrapper=True"),
    "tryfirst": (f"@hookimpl(tryfirst=True)\n{FUNCTION}", "has tryfirst=True"),
    "trylast": (f"@hookimpl(trylast=True)\n{FUNCTION}", "has trylast=True"),
    "twice": (f"@hookimpl\n{FUNCTION}{RENAMED}", "2 implementations of"),
    "misspelt specname": (RENAMED.replace("'HOOK')\ndef", "'HOOKs')\ndef"), "unknown hook"),
}
UP_TO_PLUGGY = {
    "cache inside": f"@hookimpl\n@functools.cache\n{FUNCTION}",
    "cache outside": f"@functools.cache\n@hookimpl\n{FUNCTION}",
    "marked staticmethod": f"@hookimpl\n@staticmethod\n{FUNCTION}",
    "cached staticmethod": f"@staticmethod\n@hookimpl\n@functools.cache\n{FUNCTION}",
}
"""The kinds that only some releases of pluggy find."""


def write_plugin(hook_source):
    """Return the source of a module whose attribute ``plugin`` has three hooks of one kind."""
    hooks = "".join(hook_source.replace("HOOK", hook) for hook in HOOKS)
    if "method" in hook_source:
        return f"{HEAD}class Plugin:\n{textwrap.indent(hooks, '    ')}plugin = Plugin()\n"
    return f"{HEAD}{hooks}import sys; plugin = sys.modules[__name__]\n"


def is_found_by_pluggy(hook_source):
    namespace = {"__name__": __name__}
    exec(write_plugin(hook_source), namespace)
    plugin = namespace["plugin"]
    if "method" not in hook_source:
        plugin = type(pluggy)("tide")
        vars(plugin).update(namespace)
    return pluggy.PluginManager("sotbus").parse_hookimpl_opts(plugin, LOCK) is not None


class BoxWithPlugin:
    """A box with two sessions, whose config then lists the plugin first."""

    def __init__(self, nodes, hook_source):
        self.nodes = nodes
        self.witness = nodes.base / "witness"
        self.environ = {"PYTHONPATH": str(nodes.base / "site"), "WITNESS": str(self.witness)}
        for name in ("a", "b"):
            assert nodes.sotbus(name, "join", "--name", name).returncode == 0
        lay_out(nodes.base / "site", "tide", "[sotbus]\ntide = tide:plugin\n", tide=write_plugin(hook_source))
        (nodes.base / ".cache").mkdir(exist_ok=True)
        (nodes.config / "sotbus").mkdir(parents=True, exist_ok=True)
        (nodes.config / "sotbus/vm.toml").write_text('plugins = ["tide", "filesystem"]\n')

    def run(self, session, *words):
        """Run a command that must succeed, and return its standard error."""
        done = self.nodes.sotbus(session, *words, env=self.environ)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stderr

    def take_calls(self):
        """Return the hooks that were called since the last time."""
        calls = set(self.witness.read_text().split()) if self.witness.exists() else set()
        self.witness.unlink(missing_ok=True)
        return calls


def check_called(box):
    assert box.run("a", "comm", "send", "@b", "with a scan") == ""
    assert box.take_calls() == set(HOOKS)
    assert box.run("a", "comm", "send", "@b", "with the cached index") == ""
    assert box.take_calls() == {LOCK, DELIVERY}
    assert "tide" not in box.run("a", "send", "@b", "without a node")
    assert box.take_calls() == {LOCK, DELIVERY}
    assert "tide" not in box.run("b", "poll")
    assert box.take_calls() == {LOCK}
    assert "plugin" not in box.run("b", "hook", "turn-end", "--harness", "tide")
    assert HARNESS in box.take_calls()
    box.nodes.serve(env=box.environ)
    box.run("a", "send", "b", "through the node")
    assert box.take_calls() == set(HOOKS)
    assert len(box.nodes.lines("b")) == 4


def check_refused(box, reason):
    commands = (
        ("a", "comm", "send", "@b", "with a scan"),
        ("a", "send", "@b", "without a node"),
        ("b", "poll"),
        ("b", "hook", "turn-end", "--harness", "tide"),
    )
    errors = [box.run(*command) for command in commands]
    node = box.nodes.command("serve", env=box.environ)
    assert node.returncode != 0
    for error in (*errors, node.stderr):
        assert "plugin 'tide' (tide-dist 1.0) cannot be registered" in error
        assert reason in error
    assert box.take_calls() == set()
    assert len(box.nodes.lines("b")) == 2, "the other plugins still work"


@pytest.mark.quick
def test_the_mark_is_pluggys_own():
    assert isinstance(api.hookimpl, pluggy.HookimplMarker)


@pytest.mark.slow
@pytest.mark.parametrize("kind", CALLED)
def test_a_hook_is_called_everywhere(nodes, kind):
    check_called(BoxWithPlugin(nodes, CALLED[kind]))


@pytest.mark.slow
@pytest.mark.parametrize("kind", REFUSED)
def test_a_hook_that_could_have_no_effect_is_refused_everywhere(nodes, kind):
    source, reason = REFUSED[kind]
    check_refused(BoxWithPlugin(nodes, source), reason)


@pytest.mark.slow
@pytest.mark.parametrize("kind", UP_TO_PLUGGY)
def test_a_hook_that_pluggy_would_skip_is_refused(nodes, kind):
    box = BoxWithPlugin(nodes, UP_TO_PLUGGY[kind])
    if is_found_by_pluggy(UP_TO_PLUGGY[kind]):
        check_called(box)
    else:
        check_refused(box, "pluggy would not call it")


@pytest.mark.slow
def test_file_systems_under_another_name_must_be_where_commands_find_them(nodes):
    source = "from sotbus.api import hookimpl\nother = hookimpl(specname='sotbus_file_systems')(lambda: [])\n"
    box = BoxWithPlugin(nodes, RENAMED)
    (nodes.base / "site/tide.py").write_text(f"{source}import sys; plugin = sys.modules[__name__]\n")
    assert "commands would not call its sotbus_file_systems" in box.run("a", "comm", "send", "@b", "x")
