"""The config file: how it is found, what may stand in it, what each mistake is called, and what the commands say."""

from __future__ import annotations

import importlib.metadata
import json
import os
import re
import subprocess
import sys
from dataclasses import MISSING, dataclass, field, fields
from pathlib import Path
from typing import Any

import pytest
import tomli
from hypothesis import given, settings
from hypothesis import strategies as st
from sotbus_apprise.settings import AppriseSettings
from sotbus_claude.settings import ClaudeSettings
from sotbus_nats.settings import NatsSettings
from sotbus_opencode.settings import OpencodeSettings
from sotbus_slurm.settings import SlurmSettings
from sotbus_ssh.settings import SshSettings
from sotbus_zmq.settings import ZmqSettings
from support.plugin_settings import settings_of
from support.world import World, held

import sotbus
from sotbus.cli.main import main
from sotbus.comm import Folder
from sotbus.config import loader as config
from sotbus.config.loader import Config
from sotbus.config.toml_lines import find_line, key_lines
from sotbus.errors import ConfigError
from sotbus.folder.settings import Settings

pytestmark = pytest.mark.quick

CONF = Path(sotbus.__file__).parents[1] / "conf"
ID = "0123456789abcdef0123456789abcdef"
A_HOST = (
    "a quoted host name of 1 to 110 bytes, without slashes or control characters (box.host in 'sotbus config "
    "show' on that box)"
)
OWN_OR_NONE = '"own" (this box owns its comm folder on any file system); omit the key to decide by the mount'


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "c.toml"


def read(file: Path, text: str) -> Config:
    file.write_text(text)
    return config.load(str(file))


def problems(file: Path, text: str) -> list[str]:
    """Everything that is wrong with a text, without the file's name: ``LINE: text``."""
    file.write_text(text)
    _, found = config.read(str(file))
    return [str(problem).removeprefix(f"{file}:") for problem in found]


# What may stand there


def test_every_key_is_read_with_its_type(file: Path) -> None:
    made = read(
        file,
        f'plugins = ["zmq", "filesystem"]\n[box]\nmachine_id = "{ID}"\n[comm]\nhome = "/srv/comm"\nlock_wait_s = 5\n'
        "inbox_lock_wait_s = 0.5\ninbox_read_wait_s = 86400\nmount_wait_s = 7\n[message]\nmax_bytes = 1\n"
        '[plugin.zmq]\nendpoint = "tcp://x"\nmore = {a = [1]}\n[topology]\nhub = "Far-1.example"\nfolder = "own"\n',
    )
    assert (made.hub, made.own_folder) == ("Far-1.example", True)
    assert (made.plugins, made.machine_id, made.comm_home) == (("zmq", "filesystem"), ID, "/srv/comm")
    assert (made.lock_wait_s, made.inbox_lock_wait_s, made.inbox_read_wait_s) == (5.0, 0.5, 86400.0)
    assert made.mount_wait_s == 7.0
    assert isinstance(made.lock_wait_s, float)
    assert made.max_text_bytes == 1
    assert made.plugin_tables == {"zmq": {"endpoint": "tcp://x", "more": {"a": [1]}}}
    assert made.locate(("plugin", "zmq", "endpoint")) == (made.path, 13)


def test_without_a_file_each_setting_has_its_default() -> None:
    made = config.load(None)
    assert (made.path, made.plugins, made.plugin_tables, made.files) == (
        None,
        ("filesystem", "nfs", "claude", "codex", "pi", "opencode", "hermes", "antigravity"),
        {},
        [],
    )
    assert (made.machine_id, made.comm_home, made.max_text_bytes) == (None, None, 256 * 1024)
    assert (made.hub, made.own_folder) == (None, False)
    assert (made.lock_wait_s, made.inbox_lock_wait_s, made.inbox_read_wait_s) == (10, 2, 3)


def test_a_folder_may_begin_with_a_tilde(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", "/home/me")
    assert read(file, '[comm]\nhome = "~/mail"\n').comm_home == "/home/me/mail"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("[messages]\n", "1: unknown top-level table or key 'messages'; did you mean 'message'?"),
        (
            "\n\nqqq = 1\n",
            "3: unknown top-level table or key 'qqq'; choose from: box, comm, extra_plugins, http, human, "
            "limits, link, mail, message, node, notify, plugin, plugins, spawn, topology, wake",
        ),
        ("max_bytes = 5\n", "1: unknown top-level table or key 'max_bytes'; it belongs in [message]"),
        (
            "[box]\nhost = 'gpu'\n",
            "2: [box] has no key 'host'; to give this box another name, set the environment variable SOT_SELF_HOST",
        ),
        ("[message]\nmax_byte = 5\n", "2: [message] has no key 'max_byte'; did you mean 'max_bytes'?"),
        ("[message]\nhome = 5\n", "2: [message] has no key 'home'; it belongs in [comm]"),
        (
            "[comm]\nplugins = []\n",
            "2: [comm] has no key 'plugins'; it belongs at the top level, before the first table",
        ),
        (
            '[message]\nmax_bytes = "5"\n',
            "2: [message] max_bytes is '5'; expected a whole number of bytes from 1 to 1073741824",
        ),
        (
            "message.max_bytes = 0\n",
            "1: [message] max_bytes is 0; expected a whole number of bytes from 1 to 1073741824",
        ),
        (
            "[message]\nmax_bytes = 0x" + "f" * 5000 + "\n",
            "2: [message] max_bytes is a number with thousands of digits; expected a whole number of bytes from 1 to "
            "1073741824",
        ),
        ("[comm]\ntrust_owner = ''\n", "2: [comm] trust_owner is ''; expected a user name in quotes, or a uid"),
        *(
            (
                f"[comm]\nshared_locks = {value}\n",
                f"2: [comm] shared_locks is {value}; expected a mount's type and source in quotes, such as "
                "\"lustre 10.0.0.1@tcp:/home\" ('sotbus doctor --probe --peer' prints it)",
            )
            for value in ("1", "'lustre'", "'/home '")
        ),
        ("[box]\nhub = 'a'\n", "2: [box] has no key 'hub'; it belongs in [topology]"),
        ("topology = 'hub'\n", "1: [topology] must be a table, not a single value"),
        ("[topology]\n\nhub = ''\n", f"3: [topology] hub is ''; expected {A_HOST}"),
        ("[topology]\nfolder = 'mount'\n", f"2: [topology] folder is 'mount'; expected {OWN_OR_NONE}"),
        ("\n[[box]]\n", "2: [box] must be a table, not a list"),
        ('[box]\nmachine_id = "x"\n', "2: [box] machine_id is 'x'; expected 32 lower-case hex digits in quotes"),
        (
            '[comm]\nhome = "here"\n',
            "2: [comm] home is 'here'; expected an absolute path (or one that starts with \"~\") in quotes",
        ),
        (
            '[comm]\nhome = "/\\u0000"\n',
            "2: [comm] home is '/\\x00'; expected an absolute path (or one that starts with \"~\") in quotes",
        ),
        (
            "[comm]\nlock_wait_s = 0\n",
            "2: [comm] lock_wait_s is 0; expected a number of seconds above 0, at most 86400",
        ),
        (
            "[comm]\ninbox_lock_wait_s = nan\n",
            "2: [comm] inbox_lock_wait_s is nan; expected a number of seconds above 0, at most 86400",
        ),
        (
            'plugins = "zmq"\n',
            "1: plugins is 'zmq'; expected a list of unique plugin names, such as [\"filesystem\"]",
        ),
        (
            'plugins = ["zmq", 5, {}, []]\n',
            "1: plugins is ['zmq', 5, a table, []]; expected a list of unique plugin names, such as [\"filesystem\"]",
        ),
        (
            'plugins = ["zmq", "zmq"]\n',
            "1: plugins is ['zmq', 'zmq']; expected a list of unique plugin names, such as [\"filesystem\"]; 'zmq' is "
            "listed twice",
        ),
        (
            'plugins = ["a b"]\n',
            "1: plugins is ['a b']; expected a list of unique plugin names, such as [\"filesystem\"]; 'a b' must be 1 "
            "to 64 characters from A-Za-z0-9._-",
        ),
        ("plugin = 5\n", "1: plugin is 5; expected a table for each plugin, [plugin.NAME]"),
        ("[plugin]\nzmq = 5\n", "2: [plugin.zmq] must be a table, not a single value"),
        (
            "[plugin.filesytem]\n",
            "1: [plugin.filesytem] has no effect: 'filesytem' is not enabled; did you mean 'filesystem'?",
        ),
        (
            'plugins = []\n[plugin."a.b"]\n',
            "2: [plugin.'a.b'] has no effect: 'a.b' is not enabled; add it to 'extra_plugins', or delete the table",
        ),
    ],
)
def test_each_mistake_names_line_table_key_and_what_was_expected(file: Path, text: str, said: str) -> None:
    assert problems(file, text) == [said]
    with pytest.raises(ConfigError) as raised:
        config.load(str(file))
    assert str(raised.value) == f"{file}:{said}"


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (b"[message\n", ":1: invalid TOML: .*'\\]'"),
        (b"\n\nx = \n", ":3: invalid TOML: Invalid value"),
        (b"x = 1\nx = 2\n", ":2: invalid TOML: Cannot overwrite a value"),
        (b"x = " + b"9" * 5000, ": invalid TOML: Exceeds the limit"),
        (b"x = " + b"[" * 5000, ": invalid TOML: "),
        (b"# a\n# \xff\n", ":2: line 2 is not valid UTF-8"),
        (b"# bell \x07\n", ":1: invalid TOML: Found invalid character"),
        (b"# cr \r\n#\r", ":2: invalid TOML: Found invalid character"),
    ],
)
def test_invalid_toml_is_reported_with_its_line(file: Path, data: bytes, said: str) -> None:
    file.write_bytes(data)
    with pytest.raises(ConfigError, match=re.escape(str(file)) + said):
        config.load(str(file))


def test_an_unreadable_config_is_an_error_however_it_was_named(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="cannot be read: Is a directory"):
        config.load(str(tmp_path))
    with pytest.raises(ConfigError, match="cannot be read: No such file"):
        config.load(str(tmp_path / "none"))


def test_all_problems_are_found_in_the_order_of_their_lines(file: Path) -> None:
    text = 'box.machine_id = 1\nplugins = 5\n[message]\nmax_bytes = "x"\n[plugin.a]\n[comm]\nhom = 1\nlock_wait_s = 0\n'
    assert [said.split(":")[0] for said in problems(file, text)] == ["1", "2", "4", "7", "8"]


def test_a_long_value_is_cut_in_a_message(file: Path) -> None:
    (said,) = problems(file, f'[box]\nmachine_id = "{"x" * 10**6}"\n')
    assert len(said) < 200
    (said,) = problems(file, f"plugins = [{'1,' * 10**4}]\n")
    assert len(said) < 250


# Conf


@pytest.mark.parametrize("path", sorted(CONF.glob("*.toml")), ids=lambda path: path.name)
def test_every_file_of_conf_loads(path: Path) -> None:
    assert config.load(str(path)).path == str(path)
    assert config.read(str(path))[1] == []


@pytest.mark.parametrize("examples", [True, False])
def test_the_reference_file_has_every_key_and_shows_the_defaults(file, examples):
    text = re.sub(r"^# ([a-z_]+ = .+|\[.+\])$", r"\1", (CONF / "reference.toml").read_text(), flags=re.MULTILINE)
    text = text if examples else re.sub(r".*# example\n", "", text)
    text = text.replace("extra_plugins = [", 'extra_plugins = ["zmq", "nats", "ssh", "slurm", "apprise"')
    made, default = read(file, text), Config()
    kinds = {"zmq": ZmqSettings, "claude": ClaudeSettings, "opencode": OpencodeSettings, "slurm": SlurmSettings}
    for name, kind in (kinds | {"apprise": AppriseSettings, "ssh": SshSettings}).items():
        if examples:
            assert set(made.plugin_tables[name]) == {field.name for field in fields(kind)} - {"key_file"}
        else:
            assert kind(**made.plugin_tables[name]) == kind()
    nats = {one.name: one.default for one in fields(NatsSettings) if examples or one.default is not MISSING}
    assert made.plugin_tables["nats"].keys() == nats.keys() if examples else made.plugin_tables["nats"] == nats
    if examples:
        assert set(made.given) >= {key.attribute for key in config.KEYS}
        return
    assert made.plugins[:-5] == default.plugins
    assert Folder.of({}, made.comm_home).root == Folder.of({}).root
    for name in set(made.given) - {"plugins", "extra_plugins", "plugin_tables", "comm_home"}:
        assert getattr(made, name) == getattr(default, name), name


def test_a_valid_file_is_read_without_computing_line_numbers(file: Path) -> None:
    file.write_text("[message]\nmax_bytes = 5\n")
    code = (
        "import sys\nfrom sotbus.config import loader\nloader.load(sys.argv[1])\n"
        "print('sotbus.config.toml_lines' in sys.modules)"
    )
    done = subprocess.run([sys.executable, "-c", code, str(file)], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"


# Any text


BITS = [
    *"[]{}=.,#\"'\\1",
    *("[[", "]]", '"""', "'''", "-0", "1e9", "nan", "inf", "true", "false", "2020-01-01", "07:32:00"),
    *("topology", "hub", "folder", "box", "comm", "message", "plugin", "plugins", "filesystem", "machine_id", "home"),
    *("lock_wait_s", "max_bytes", "\n", "\r\n", " ", "\t", "\0", '"own"', "0x" + "f" * 5000, '"/x"', '"\\u00e9"'),
    *("\ud7ff", "é", "\u2028", "x = 1"),
    *("[box]\n", "[comm]\n", "[plugin.filesystem]\n", 'plugins = ["filesystem"]\n'),
]
KEYS = st.sampled_from(
    ["box", "comm", "message", "plugin", "plugins", "home", "max_bytes", '"a b"', "'q'", '"\\u0041"']
)
DOTTED = st.lists(KEYS, min_size=1, max_size=3).map(" . ".join)
SCALARS = st.sampled_from(
    ["1", "1.5", "true", '"text # ]"', "'}'", '"""\na"b\n"""', "'''x\n'''", "1979-05-27 07:32:00"]
)


def _nested(inner: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    lists = st.lists(inner, max_size=3).map(lambda parts: "[\n" + ", # one\n".join(parts) + " ]")
    tables = st.lists(st.tuples(DOTTED, inner), max_size=3).map(
        lambda pairs: f"{{{', '.join(f'{key} = {value}' for key, value in pairs)}}}"
    )
    return lists | tables


VALUES = st.recursive(SCALARS, _nested, max_leaves=4)
STATEMENTS = st.one_of(
    st.tuples(DOTTED, VALUES).map(lambda pair: f"{pair[0]} = {pair[1]}"),
    DOTTED.map(lambda key: f"[{key}]"),
    DOTTED.map(lambda key: f"[[ {key} ]] # a list"),
    st.just("# nothing"),
)
DOCUMENTS = st.lists(STATEMENTS, max_size=6).map(lambda lines: "\n".join(lines) + "\n")
ANY = st.one_of(
    DOCUMENTS.map(str.encode),
    st.lists(st.sampled_from(BITS), max_size=40).map(lambda bits: "".join(bits).encode()),
    st.text(max_size=80).map(lambda text: text.encode("utf-8", "surrogatepass")),
    st.binary(max_size=80),
)


@settings(max_examples=300, deadline=None)
@given(data=ANY)
def test_any_file_gives_settings_or_a_config_error(tmp_path_factory: pytest.TempPathFactory, data: bytes) -> None:
    path = tmp_path_factory.getbasetemp() / "any.toml"
    path.write_bytes(data)
    said = ""
    try:
        made = config.load(str(path))
    except ConfigError as error:
        said = str(error)
    else:
        assert isinstance(made, Config)
        assert main(["--config", str(path), "config", "show", "--json"]) == 0
    assert not said or (said.startswith(f"{path}:") and said.isprintable())


# Lines


def keys_of(value: Any, path: tuple[str, ...] = ()) -> set[tuple[str, ...]]:
    """The path of every table and key in a parsed document, without those in lists."""
    inner = value.items() if isinstance(value, dict) else ()
    return {path}.union(*(keys_of(one, (*path, key)) for key, one in inner))


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(text=DOCUMENTS)
def test_every_key_that_the_parser_finds_has_the_line_that_it_is_on(text: str) -> None:
    try:
        document = tomli.loads(text)
    except ValueError:
        return
    lines = key_lines(text)
    rows = text.split("\n")
    for path in keys_of(document) - {()}:
        line = find_line(path, lines)
        assert line is not None
        assert path[-1] in "\n".join(rows[line - 1 :]).replace("\\u0041", "A")
        assert path not in lines or path[-1] in rows[line - 1].replace("\\u0041", "A")


def test_keys_of_every_form_have_their_line() -> None:
    text = (
        "a.b = 1\r\n"  # 1
        '"quo\\"ted".\'lit\' = """\n'  # 2
        'text ""\\"""""\n'  # 3
        "# c = 1\n"  # 4
        "[t] # [u]\n"  # 5
        "k = [ # ]\n"  # 6
        "  1, '#', {x = 2},\n"  # 7
        "]\n"  # 8
        "d = {e.f = ']', g = {}}\n"  # 9
        "[[l]]\n"  # 10
        "m = 1979-05-27 07:32:00\n"  # 11
        "[[l]]\n"  # 12
        "[l.n]\n"  # 13
        "o = '''\n'''\n"  # 14
        "\"'p'\" = 1"  # 16
    )
    assert tomli.loads(text)
    assert key_lines(text) == {
        ("a",): 1, ("a", "b"): 1, ('quo"ted',): 2, ('quo"ted', "lit"): 2, ("t",): 5, ("t", "k"): 6, ("t", "d"): 9,
        ("l",): 10, ("l", "m"): 11, ("l", "n"): 13, ("l", "n", "o"): 14, ("l", "n", "'p'"): 16,
    }  # fmt: skip
    assert key_lines("[t.u]\n[t]\n")[("t",)] == 2


# A plugin's own table


@dataclass(frozen=True)
class Own:
    endpoint: str
    port: int = 7000
    wait_s: float = 1.5
    quiet: bool = False
    peers: list[str] = field(default_factory=list)
    tags: tuple[str, ...] = ()
    api_key: str | None = None
    limit: int | float | None = None

    def __post_init__(self) -> None:
        if self.port == 666:
            raise ValueError("port 666 is taken")


def own(file: Path, text: str) -> Own:
    made = read(file, f'plugins = ["zmq"]\n[plugin.zmq]\n{text}')
    return settings_of(str(file), "zmq", made.plugin_tables["zmq"], key_lines(file.read_text()), Own)


def test_a_plugins_table_is_read_into_its_type(file: Path) -> None:
    assert own(file, 'endpoint = "e"\n') == Own("e")
    text = (
        'endpoint = "e"\nport = 1\nwait_s = 2\nquiet = true\npeers = ["p"]\ntags = ["t"]\napi_key = "k"\nlimit = 2.5\n'
    )
    made = own(file, text)
    assert made == Own("e", 1, 2.0, True, ["p"], ("t",), "k", 2.5)
    assert isinstance(made.wait_s, float)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("", "2: [plugin.zmq] is missing the key 'endpoint'; expected a quoted string"),
        ("endpoint = 'e'\nprot = 1\n", "4: [plugin.zmq] has no key 'prot'; did you mean 'port'?"),
        ("endpoint = 5\n", "3: [plugin.zmq] endpoint is 5; expected a quoted string"),
        ("endpoint = 'e'\nport = true\n", "4: [plugin.zmq] port is True; expected an integer"),
        ("endpoint = 'e'\nport = 1.0\n", "4: [plugin.zmq] port is 1.0; expected an integer"),
        ("endpoint = 'e'\nwait_s = inf\n", "4: [plugin.zmq] wait_s is inf; expected a number"),
        (
            "endpoint = 'e'\nwait_s = 0x" + "f" * 4000 + "\n",
            "4: [plugin.zmq] wait_s is a number with thousands of digits; expected a number",
        ),
        ("endpoint = 'e'\nquiet = 1\n", "4: [plugin.zmq] quiet is 1; expected true or false"),
        ("endpoint = 'e'\npeers = 'p'\n", "4: [plugin.zmq] peers is 'p'; expected a list of quoted strings"),
        ("endpoint = 'e'\npeers = [1]\n", "4: [plugin.zmq] peers is [1]; expected a list of quoted strings"),
        ("endpoint = 'e'\nlimit = 'x'\n", "4: [plugin.zmq] limit is 'x'; expected an integer or a number"),
        ("endpoint = 'e'\nport = 666\n", "2: [plugin.zmq] port 666 is taken"),
    ],
)
def test_each_mistake_in_a_plugins_table_is_named_as_well(file: Path, text: str, said: str) -> None:
    with pytest.raises(ConfigError) as raised:
        own(file, text)
    assert str(raised.value) == f"{file}:{said}"


def test_a_secret_of_the_wrong_type_is_not_repeated(file: Path) -> None:
    with pytest.raises(ConfigError, match=r"api_key is invalid \(value not shown\)") as raised:
        own(file, "endpoint = 'e'\napi_key = 4711\n")
    assert "4711" not in str(raised.value)


def test_a_type_that_no_table_can_fill_is_the_plugin_authors_error(file: Path) -> None:
    @dataclass(frozen=True)
    class Odd:
        x: dict[str, int] = field(default_factory=dict)

    with pytest.raises(TypeError, match="Odd\\.x is dict\\[str, int\\]; a plugin setting must be str, int"):
        settings_of("f", "zmq", {}, {}, Odd)
    with pytest.raises(TypeError, match="int is not a dataclass"):
        settings_of("f", "zmq", {}, {}, int)


def test_check_reports_the_problems_of_core_keys_plugins_and_their_tables_together(world, file):
    file.write_text(
        'plugins = ["zmq", "nfs", "missing"]\n[plugin.zmq]\nlistn = "x"\nheartbeat_s = "2"\n'
        "[plugin.nfs]\n[comm]\nhom = 1\n"
    )
    done = world.run("config", "check", "--json", str(file), cwd=world.base)
    [result] = json.loads(done.stdout)
    assert (done.returncode, result["ok"]) == (1, False)
    assert [problem["line"] for problem in result["problems"]] == [1, 3, 4, 5, 7]
    assert "did you mean 'listen'" in result["problems"][1]["text"]


NATS = (
    'plugins = ["nats", "zmq"]\n[plugin.nats]\nservers = ["tls://one:4222"]\n'
    'ca_file = "/none/ca"\ncert_file = "/none/crt"\nkey_file = "/none/key"\n'
)


@pytest.mark.parametrize(
    ("text", "absent", "expected"),
    [
        (
            'plugins = ["apprise"]\n',
            "apprise",
            [(1, "the plugin 'apprise' needs the extra 'notify' (missing: apprise)")],
        ),
        (NATS, "nats-py", [(1, "the plugin 'nats' needs the extra 'nats' (missing: nats-py)")]),
        (NATS, "hypercorn", []),
        ("[http]\nsocket = true\n", "hypercorn", [(2, "[http] socket needs the extra 'http' (missing: hypercorn)")]),
        (
            '[http]\nsocket = false\nlisten = "127.0.0.1:8765"\n',
            "starlette",
            [(3, "[http] listen needs the extra 'http' (missing: starlette)")],
        ),
        ("[http]\nsocket = true\n", "nats-py", []),
        ("[http]\nsocket = false\n", "hypercorn", []),
    ],
)
def test_check_reports_a_missing_extra_only_if_the_config_needs_it(file, monkeypatch, capsys, text, absent, expected):
    installed = importlib.metadata.distributions
    monkeypatch.setattr(
        importlib.metadata, "distributions", lambda **asked: () if asked.get("name") == absent else installed(**asked)
    )
    file.write_text(text)
    assert main(["config", "check", "--json", str(file)]) == (1 if expected else 0)
    [result] = json.loads(capsys.readouterr().out)
    assert [(one["line"], one["text"].partition(";")[0]) for one in result["problems"]] == expected
    assert all(" install " in one["text"].partition("to install it:")[2] for one in result["problems"])


def test_the_key_file_is_read_under_its_former_name(file):
    former = 'plugins = ["zmq"]\n[plugin.zmq]\nkey_file = "/keys/a"\n'
    assert read(file, former).node_key_file == "/keys/a"
    assert read(file, former + '[node]\nkey_file = "/keys/a"\n').node_key_file == "/keys/a"
    with pytest.raises(ConfigError, match=r":3: .* they differ"):
        read(file, former + '[node]\nkey_file = "/keys/b"\n')
    with pytest.raises(ConfigError, match=r":3: .* expected an absolute path"):
        read(file, former.replace("/keys/", ""))


# Which file


def test_the_first_named_or_existing_file_is_read(tmp_path: Path) -> None:
    folder = tmp_path / "x" / "sotbus"
    folder.mkdir(parents=True)
    environ = {"XDG_CONFIG_HOME": str(tmp_path / "x")}
    assert config.found(environ, "vm") is None
    (folder / "config.toml").touch()
    assert config.found(environ, "vm") == ("common file", str(folder / "config.toml"))
    (folder / "vm.toml").touch()
    assert config.found(environ, "vm") == ("file of this host", str(folder / "vm.toml"))
    environ["SOTBUS_CONFIG"] = "named.toml"
    assert config.found(environ, "vm") == ("$SOTBUS_CONFIG", "named.toml")
    assert config.found(environ, "vm", "given.toml") == ("--config", "given.toml")
    assert config.find(environ | {"SOTBUS_CONFIG": ""}, "vm") == str(folder / "vm.toml")


def test_an_inaccessible_file_is_not_skipped(tmp_path: Path) -> None:
    (tmp_path / "sotbus").mkdir()
    with pytest.raises(ConfigError, match="cannot be read: File name too long"):
        config.find({"XDG_CONFIG_HOME": str(tmp_path)}, "x" * 300)


def write(world: World, name: str, text: str) -> str:
    path = world.base / name
    path.write_text(text)
    return str(path)


def test_config_is_taken_before_and_after_the_command(world: World) -> None:
    one = write(world, "one.toml", "[message]\nmax_bytes = 1\n")
    two = write(world, "two.toml", "[message]\nmax_bytes = 2\n")
    for words, limit in {
        ("--config", one, "send", "@x", "abc"): 1,
        (f"--config={one}", "comm", "send", "@x", "abc"): 1,
        ("comm", "--config", one, "send", "@x", "abc"): 1,
        ("send", "--config", one, "@x", "abc"): 1,
        ("send", "@x", "abc", "--config", two): 2,
    }.items():
        done = world.sotbus("a", *words, env={"SOTBUS_CONFIG": "/nowhere"})
        assert f"has 3 bytes and the limit is {limit}" in done.stderr
    broken = write(world, "broken.toml", "x = 1\n")
    for words_ in (
        ["--config", broken, "list"],
        ["list", "--config", broken],
        ["list", "--json", f"--config={broken}"],
    ):
        done = world.run(*words_, cwd=world.base)
        assert (done.returncode, done.stderr[: len(broken) + 3]) == (1, f"{broken}:1:")


def test_what_follows_the_two_dashes_of_a_send_is_text(world: World) -> None:
    assert world.sotbus("a", "join").returncode == 0
    assert world.sotbus("a", "send", "@a-vm", "--", "--config", "x.toml").returncode == 0
    assert json.loads(world.inbox("a-vm").read_bytes())["msg"] == "--config x.toml"


def test_a_config_option_without_a_file_is_a_usage_error(world: World) -> None:
    for words in (["--config"], ["list", "--config"], ["--config=", "list"], ["send", "--config", ""]):
        done = world.run(*words, cwd=world.base)
        assert (done.returncode, done.stdout, done.stderr) == (2, "", "sotbus: --config needs a FILE\n")


def test_init_writes_the_file_that_the_option_names(world: World) -> None:
    path = world.base / "new.toml"
    assert world.run("--config", str(path), "init", cwd=world.base, env={"TEST_MACHINE_ID": ""}).returncode == 0
    assert re.search(r'^machine_id = "[0-9a-f]{32}"$', path.read_text(), re.MULTILINE)
    assert config.load(str(path)).machine_id


# Waits


def test_timeout_precedence_is_environment_file_default() -> None:
    environ = {"SOT_LOCK_WAIT_SECS": "7", "SOT_INBOX_LOCK_WAIT_SECS": "soon"}
    made = Settings.of(environ, lock_wait_s=5, inbox_lock_wait_s=6)
    assert (made.lock_wait_s, made.inbox_lock_wait_s, made.inbox_read_wait_s) == (7, 6, 3)


def test_a_send_uses_the_configured_timeout(world: World) -> None:
    assert world.sotbus("a", "join").returncode == 0
    path = write(world, "c.toml", "[comm]\ninbox_lock_wait_s = 0.25\n")
    with held(world.folder.inbox_lock("a-vm")):
        done = world.sotbus("a", "--config", path, "send", "@a-vm", "x")
    assert (done.returncode, "was held for 0.25s" in done.stderr) == (1, True), done.stderr


# The commands


def test_check_prints_ok_or_every_problem(world: World) -> None:
    sound = write(world, "sound.toml", "[message]\nmax_bytes = 5\n")
    broken = write(world, "broken.toml", "x = 1\n[box]\ny = 2\n")
    done = world.run("config", "check", "--config", sound, cwd=world.base)
    assert (done.returncode, done.stdout, done.stderr) == (0, f"{sound}: ok\n", "")
    done = world.run("--config", broken, "config", "check", cwd=world.base)
    assert (done.returncode, done.stdout) == (1, "")
    assert done.stderr == (
        f"{broken}:1: unknown top-level table or key 'x'; choose from: box, comm, extra_plugins, http, human, "
        f"limits, link, mail, message, node, notify, plugin, plugins, spawn, topology, wake\n"
        f"{broken}:3: [box] has no key 'y'; choose from: machine_id\n"
    )
    done = world.run("config", "check", "--json", broken, sound, "none.toml", cwd=world.base)
    answer = json.loads(done.stdout)
    assert (done.returncode, [one["ok"] for one in answer]) == (1, [False, True, False])
    assert [one["line"] for one in answer[0]["problems"]] == [1, 3]
    assert answer[2]["problems"] == [{"line": None, "text": "cannot be read: No such file or directory"}]


def shown(world: World, text: str | None, **env: str) -> dict[str, dict[str, Any]]:
    """What ``config show --json`` says, by setting."""
    words = ["--config", write(world, "c.toml", text)] if text is not None else []
    done = world.run(*words, "config", "show", "--json", cwd=world.base, env={"SOT_COMM_HOME": "", **env})
    assert (done.returncode, done.stderr) == (0, "")
    return {row["setting"]: row for row in json.loads(done.stdout)["settings"]}


def test_show_names_the_file_and_line_of_a_configured_value(world: World) -> None:
    text = (
        'plugins = ["filesystem"]\n[comm]\nhome = "/srv"\nlock_wait_s = 4\ninbox_lock_wait_s = 5\n'
        f'inbox_read_wait_s = 6\n[message]\nmax_bytes = 7\n[box]\nmachine_id = "{ID}"\n[plugin.filesystem]\na.b = [1]\n'
        '[topology]\nhub = "far"\nfolder = "own"\n'
    )
    rows = shown(world, text, TEST_MACHINE_ID="")
    told = {name: (row["value"], row["line"]) for name, row in rows.items() if row["source"] == "file"}
    assert told == {
        "plugins": (["filesystem"], 1),
        "comm.home": ("/srv", 3),
        "comm.lock_wait_s": (4, 4),
        "comm.inbox_lock_wait_s": (5, 5),
        "comm.inbox_read_wait_s": (6, 6),
        "message.max_bytes": (7, 8),
        "box.machine_id": (ID, 10),
        "plugin.filesystem.a.b": ([1], 12),
        "topology.hub": ("far", 14),
        "topology.folder": ("own", 15),
    }
    assert all(rows[name]["file"] == f"{world.base}/c.toml" for name in told)


def test_show_names_the_variable_of_an_environment_value(world: World) -> None:
    given = {
        "SOT_COMM_HOME": "/env/comm", "SOT_LOCK_WAIT_SECS": "1.5", "SOT_INBOX_LOCK_WAIT_SECS": "2",
        "SOT_INBOX_READ_WAIT_SECS": "9", "SOT_SELF_HOST": "declared", "SOT_COMM_SELF_FILE": "/env/pin.txt",
        "SOT_WORKSPACE_ID": "row-1", "SOT_COMM_NAME": "me", "SOT_COMM_EXPERTISE": "rust, sql",
        "SOT_RELAY_ENDPOINT": "ssh:hub", "CLAUDE_CODE_SESSION_ID": "4f0c", "SOT_SOCKET": "/env/node.sock",
    }  # fmt: skip
    rows = shown(world, "[comm]\nlock_wait_s = 4\n", **given)
    told = {row["variable"]: row["value"] for row in rows.values() if row["source"] == "environment"}
    waits = {"SOT_LOCK_WAIT_SECS": 1.5, "SOT_INBOX_LOCK_WAIT_SECS": 2, "SOT_INBOX_READ_WAIT_SECS": 9}
    assert told == given | waits
    assert rows["comm.lock_wait_s"]["note"] == f"overrides {world.base}/c.toml:2"


@pytest.mark.medium
def test_show_marks_the_other_values_as_default_or_machine(world: World) -> None:
    rows = shown(world, None, SOT_SELF_HOST="", SOT_LOCK_WAIT_SECS="soon")
    machine = {name: row["value"] for name, row in rows.items() if row["source"] == "machine"}
    assert machine == {"box.machine_id": ID, "box.host": "vm"}
    defaults = {name: row["value"] for name, row in rows.items() if row["source"] == "default"}
    assert {name: value for name, value in defaults.items() if value is not None} == {
        "plugins": ["filesystem", "nfs", "claude", "codex", "pi", "opencode", "hermes", "antigravity"],
        "extra_plugins": [],
        "comm.home": f"{world.base}/.sot-comm",
        "comm.lock_wait_s": 10,
        "comm.inbox_lock_wait_s": 2,
        "comm.inbox_read_wait_s": 3,
        "comm.mount_wait_s": 10,
        "mail.max_unread": 10_000,
        "mail.max_bytes": 64 << 20,
        "mail.max_held": 10_000,
        "mail.max_held_bytes": 64 << 20,
        "mail.receipts_days": 30,
        "limits.sender_per_min": 600,
        "limits.anonymous_per_min": 60,
        "limits.peer_per_min": 6000,
        "http.socket": False,
        "wake.hook": True,
        "wake.text": True,
        "notify.text": False,
        "wake.budget": 30,
        "wake.retry": True,
        "human.inbox": "human",
        "node.remember_days": 90,
        "node.autostart": False,
        "message.max_bytes": 262144,
        "node.state": f"{world.base}/.local/state/sotbus",
        "node.socket": f"{world.base}/tmp/sotbus-{os.geteuid()}/sotbus.sock",
        "node.key_file": f"{world.base}/.config/sotbus/vm.key",
    }
    assert set(rows) == set(machine) | set(defaults)
    note = "SOT_LOCK_WAIT_SECS is 'soon', which is not a number of seconds, so it is ignored"
    assert rows["comm.lock_wait_s"]["note"] == note


def test_show_says_where_the_node_is_and_which_of_its_sources_counts(world: World) -> None:
    text = '[node]\nstate = "/srv/state"\nsocket = "/srv/node.sock"\n'
    rows = shown(world, text)
    for name, value, line in (("node.state", "/srv/state", 2), ("node.socket", "/srv/node.sock", 3)):
        assert (rows[name]["value"], rows[name]["source"], rows[name]["line"]) == (value, "file", line)
    row = shown(world, text, SOT_SOCKET="unix:/env/node.sock")["node.socket"]
    assert (row["value"], row["variable"]) == ("/env/node.sock", "SOT_SOCKET")
    assert row["note"] == f"overrides {world.base}/c.toml:3"
    row = shown(world, text, SOT_SOCKET="ssh:hub")["node.socket"]
    assert (row["value"], row["variable"]) == (None, "SOT_SOCKET")
    assert row["note"] == f"ssh endpoints are not supported: ssh:hub; overrides {world.base}/c.toml:3"
    row = shown(world, None, XDG_STATE_HOME="/srv/xdg")["node.state"]
    assert (row["value"], row["source"]) == ("/srv/xdg/sotbus", "default")


@pytest.mark.parametrize("path", sorted(CONF.glob("*.toml")), ids=lambda path: path.name)
def test_the_steps_of_a_file_of_conf_trust_peers_before_they_serve(path: Path) -> None:
    head = path.read_text().partition("\n\n")[0]
    serve = re.search(r"sotbus serve\b", head)
    if serve is not None:
        assert 0 < head.rindex("sotbus keys trust") < serve.start()


@pytest.mark.parametrize(
    ("hub", "note"), [("vm", "this box"), ("VM", "this box"), ("vm.example", "another box"), ("far", "another box")]
)
def test_show_says_whether_the_hub_is_this_box(world: World, hub: str, note: str) -> None:
    row = shown(world, f'[topology]\nhub = "{hub}"\n')["topology.hub"]
    assert (row["value"], row["source"], row["line"], row["note"]) == (hub, "file", 2, note)


def test_show_never_shows_a_secret(world: World) -> None:
    text = (
        '[plugin.filesystem]\ntoken = "s3cret"\nApi_Key = ["s3cret"]\nkey_file = "/k"\nurl = "tcp://me:s3cret@h/x"\n'
        'password = {x = "s3cret"}\nlist = [{secret = "s3cret", plain = "p"}]\n'
    )
    path = write(world, "c.toml", text)
    done = world.run("config", "show", "--config", path, cwd=world.base)
    assert "s3cret" not in done.stdout
    rows = shown(world, text)
    assert "s3cret" not in json.dumps(rows)
    assert rows["plugin.filesystem.key_file"]["value"] == "/k"
    assert rows["plugin.filesystem.url"]["value"] == "tcp://me:***@h/x"


def test_show_prints_one_line_per_setting_with_its_source(world: World) -> None:
    path = write(world, "c.toml", "[message]\nmax_bytes = 7\n")
    done = world.run("config", "show", cwd=world.base, env={"SOTBUS_CONFIG": path, "SOT_LOCK_WAIT_SECS": "5"})
    lines = done.stdout.splitlines()
    assert lines[0] == f"config file: {path} ($SOTBUS_CONFIG)"
    assert re.search(rf"^message\.max_bytes +7 +{re.escape(path)}:2$", done.stdout, re.MULTILINE)
    assert re.search(r"^comm\.lock_wait_s +5 +environment variable SOT_LOCK_WAIT_SECS$", done.stdout, re.MULTILINE)
    names = re.escape(json.dumps(config.DEFAULT_PLUGINS))
    assert re.search(rf"^plugins +{names} +default$", done.stdout, re.MULTILINE)
    assert re.search(r"^session\.name +- +default$", done.stdout, re.MULTILINE)


def test_path_prints_the_file_that_is_read_and_all_prints_every_candidate(world: World) -> None:
    folder = world.base / ".config" / "sotbus"
    done = world.run("config", "path", cwd=world.base)
    assert (done.returncode, done.stdout) == (0, "")
    assert done.stderr == "note: no config file found; using the defaults\n"
    folder.mkdir(parents=True)
    (folder / "config.toml").touch()
    assert world.run("config", "path", cwd=world.base).stdout == f"{folder}/config.toml\n"
    done = world.run("config", "path", "--all", cwd=world.base, env={"SOTBUS_CONFIG": "/nowhere.toml"})
    assert done.stdout.splitlines() == [
        "--config          -          -",
        "$SOTBUS_CONFIG    missing    /nowhere.toml",
        f"file of this host absent     {folder}/vm.toml",
        f"common file       there      {folder}/config.toml",
    ]
    assert (done.returncode, done.stderr) == (1, "/nowhere.toml: no such file\n")
    given = write(world, "c.toml", "")
    done = world.run("config", "path", "--all", "--json", "--config", given, cwd=world.base)
    assert json.loads(done.stdout)[0] == {"way": "--config", "file": given, "state": "read"}


def test_an_unknown_or_missing_action_is_a_usage_error(world: World) -> None:
    for words in (["config"], ["config", "chekc"], ["config", "show", "--all"]):
        done = world.run(*words, cwd=world.base)
        assert (done.returncode, done.stdout) == (2, "")
        assert done.stderr.startswith("usage: sotbus config")


def test_the_docs_list_every_key_and_variable() -> None:
    from sotbus.cli.config import VARIABLES
    from sotbus.folder.settings import WAIT_VARIABLES

    page = (CONF.parent / "docs" / "config.md").read_text()
    for key in config.KEYS:
        name = f"[{key.table}] {key.name}" if key.table else key.name
        assert re.search(rf"^\| `{re.escape(name)}` \|.*\|.*{re.escape(key.about)}.*\|$", page, re.MULTILINE), name
    for name in (
        *VARIABLES,
        *VARIABLES.values(),
        *WAIT_VARIABLES.values(),
        "SOT_COMM_HOME",
        "SOT_SELF_HOST",
        "SOT_SOCKET",
    ):
        assert f"`{name}`" in page
