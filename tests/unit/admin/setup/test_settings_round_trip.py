"""Installing into generated settings files and removing again leaves the user's text, with any edits in between.

A file is generated as text together with the user's later edit, so the expected result needs no parser.
"""

import json
import random
from pathlib import Path

import pytest
import tomlkit

from sotbus.admin.setup import agent_steps
from sotbus.admin.setup.plan import SetupPlan
from sotbus.admin.setup.record import SetupRecord
from sotbus.api import harness_named
from sotbus.config import documents

SEEDS = range(40)

STRINGS = ("plain", "é ☃", "a, b]", "// no", "/* no */", "# no", 'q"{\\', "[table]", "a: b", "it's")

OLD, NEW = "before-edit", "after-edit"


def some(rng, *items):
    return rng.sample(items, rng.randint(0, len(items)))


def quoted(rng):
    return json.dumps(rng.choice(STRINGS), ensure_ascii=rng.random() < 0.5)


def json_text(rng, data, *, comments):
    unit = rng.choice(("  ", "    ", "\t"))

    def comment(*kinds):
        return rng.choice(kinds) if comments and rng.random() < 0.3 else ""

    def render(value, margin):
        if not isinstance(value, dict | list):
            return json.dumps(value, ensure_ascii=rng.random() < 0.5)
        inner, colon = margin + unit, rng.choice((": ", ":", " : "))
        if isinstance(value, dict):
            opening, closing, items = "{", "}", [f'"{key}"{colon}{render(item, inner)}' for key, item in value.items()]
        else:
            opening, closing, items = "[", "]", [render(item, inner) for item in value]
        commas = [","] * (len(items) - 1) + [comment(",")]
        if rng.random() < 0.4:
            space = rng.choice(("", " "))
            body = "".join(
                f"{space}{item}{comment('/* a, ] */')}{comma}" for item, comma in zip(items, commas, strict=False)
            )
            return f"{opening}{body}{space}{closing}"
        body = "".join(
            comment(f'\n{inner}// "x",', "\n") + f"\n{inner}{item}{comma}" + comment(" // beside", " /* } */")
            for item, comma in zip(items, commas, strict=False)
        )
        return f"{opening}{body}" + comment(f"\n{inner}// last") + f"\n{margin}{closing}"

    return comment("// top {\n") + render(data, "") + comment("\n// end") + "\n"


def json_settings(rng, *, comments=False):
    lists = {key: some(rng, *STRINGS[:4], OLD) for key in some(rng, "allow", "deny", "ask")}
    known = {
        "permissions": lists,
        "plugin": some(rng, "mine", ["other", {"a": 1}], OLD),
        "enabledPlugins": dict.fromkeys(some(rng, "a@b", "c@d"), True),
        "extraKnownMarketplaces": {key: {"source": {"repo": OLD}} for key in some(rng, "b")},
        "zeta": [1.50, None, {"allow": []}, *STRINGS],
        "model": OLD,
    }
    return json_text(rng, {key: known[key] for key in some(rng, *known)}, comments=comments)


def toml_settings(rng):
    top = some(
        rng,
        f'model = "{OLD}"  # beside',
        "# a comment",
        "",
        'notes = """\n[plugins]\n# text ""\n"""',
        f"list = [\n  {quoted(rng)}, # ]\n  [1],\n]",
        "  tui.nan=nan",
    )
    tables = some(
        rng,
        f"[projects.{quoted(rng)}]\ntrust_level = 'trusted'",
        f"# about\n[[servers]]\nname = {quoted(rng)}\n[servers.env]\nA = '{OLD}'\n\n[[servers]]",
        '[hooks.state."other@x:hooks.json:stop:0:0"]\ntrusted_hash = "1"\n# below',
        rng.choice(("[marketplaces]", '[ marketplaces . other ] # beside\nsource = "/"')),
    )
    plugins = rng.choice(
        (
            "",
            "[plugins]\n# none yet",
            '[plugins."a@b"]\nenabled = true',
            '[plugins]\n"a@b".enabled = true\nc = { enabled = false }',
            '[plugins."sotbus@sotbus".mcp_servers.sotbus]\ndefault_tools_approval_mode = "prompt"',
            '[plugins."sotbus@sotbus".mcp_servers.sotbus.tools]\nsend.approval_mode = "prompt"',
            "plugins = {}",
            'plugins = { "a@b" = { enabled = true }, c.enabled = false }',
            'plugins."a@b".enabled = true',
        )
    )
    place = tables if plugins.startswith("[") else top
    place.insert(rng.randint(0, len(place)), plugins)
    return "".join(f"{line}\n" for line in top) + "".join(rng.choice(("", "\n", "\n\n")) + f"{one}\n" for one in tables)


def yaml_settings(rng):
    pad = " " * rng.choice((2, 4))
    dash = pad * rng.choice((1, 2)) + "- "
    enabled = rng.choice(
        (
            "enabled:",
            "enabled:  # none",
            "enabled: null",
            "enabled: []",
            f"enabled: [{quoted(rng)}, {OLD} ]  # beside",
            f"enabled: [\n{pad * 2}a,  # beside\n{pad}]",
            f"enabled:\n{dash}{OLD}  # beside\n# between\n{dash}{quoted(rng)}\n{pad}# below",
        )
    )
    children = some(rng, enabled, "disabled: []", f"entries:\n{pad * 2}other: {{a: 1}}", "# a comment")
    block = "plugins:" + "".join(f"\n{pad}{child}" for child in children)
    plugins = rng.choice((block, block, block, "plugins: {}", "plugins: {enabled: [a], x: 1}"))
    rest = (f"model: {OLD}  # beside", "# a comment", "", "prompt: |-\n  plugins:\n  # text", "base: &b [1]\ncopy: *b")
    return rng.choice(("", "---\n")) + "".join(f"{part}\n" for part in some(rng, plugins, *rest))


FORMATS = {
    "claude": (".claude/settings.json", json_settings, ""),
    "antigravity": (".gemini/antigravity-cli/settings.json", json_settings, ""),
    "opencode": (".config/opencode/tui.jsonc", lambda rng: json_settings(rng, comments=True), "// added later\n"),
    "codex": (".codex/config.toml", toml_settings, "\n# added later\n[later]\nkey = 1\n"),
    "hermes": (".hermes/config.yaml", yaml_settings, "# added later\nlater: 1\n"),
}
"""Each agent's file, its generator, and what the user appends while sotbus is installed."""


@pytest.fixture(autouse=True)
def no_sync(monkeypatch):
    monkeypatch.setattr(documents.system, "sync_file", lambda _: None)
    monkeypatch.setattr(documents, "sync_folder", lambda _: None)


def installer_in(home, name):
    """An installer whose agent only writes its two entries, as Claude Code and Codex do, and starts no process."""
    installer = harness_named(name).installer({"HOME": str(home)})
    installer = getattr(installer, "inner", installer)
    installer.mcp_command = None if name == "hermes" else ["sotbus", "mcp"]

    def run(*words, variables=None, **_):
        if words[1:3] == ("marketplace", "add"):
            written = {}
            installer.put(written, installer.MARKETPLACE_KEYS, {"source": installer.folder})
            installer.put(written, installer.ENABLED_KEYS, True)
            dumps = json.dumps if name == "claude" else tomlkit.dumps
            Path(variables[installer.harness.settings_variables[0]], installer.PROFILE_FILE).write_text(dumps(written))

    installer.run, installer.is_there = run, lambda: False
    return installer


def apply(plan):
    for step in plan.steps:
        step.apply()


@pytest.mark.slow
@pytest.mark.parametrize("name", FORMATS)
def test_removal_leaves_the_users_text(tmp_path, monkeypatch, name):
    monkeypatch.setattr(agent_steps, "_link_command", lambda *_: None)
    relative, generate, later = FORMATS[name]
    for seed in SEEDS:
        rng, home = random.Random(seed), tmp_path / str(seed)
        newline, bom = rng.choice(("\n", "\r\n")), rng.choice(("", "", "\ufeff"))
        text = rng.choice((*[generate(rng)] * 9, "", "\n"))
        newline = newline if "\n" in text[:-1] else "\n"
        appended = later.replace("\n", newline) if rng.random() < 0.5 and text.strip() else ""
        text = text if appended or rng.random() < 0.7 else text.removesuffix("\n")
        original = bom + text.replace("\n", newline)
        path = home / relative
        path.parent.mkdir(parents=True)
        path.write_bytes(original.encode())
        record, installer = SetupRecord(str(home / "record.json")), installer_in(home, name)

        agent_steps.install(plan := SetupPlan(), record, [installer])
        apply(plan)
        installed = path.read_bytes().decode()
        assert "sotbus" in json.dumps(documents.load(str(path))), seed
        assert installed.count("\r\n") == (installed.count("\n") if newline == "\r\n" else 0), seed
        path.write_bytes((installed.replace(OLD, NEW) + appended).encode())
        agent_steps.disconnect(plan := SetupPlan(), record, installer)
        apply(plan)

        assert path.read_bytes().decode() == original.replace(OLD, NEW) + appended, f"seed {seed}:\n{installed}"


@pytest.mark.parametrize("name", FORMATS)
def test_a_settings_file_in_utf_16_is_edited_and_restored(tmp_path, monkeypatch, name):
    monkeypatch.setattr(agent_steps, "_link_command", lambda *_: None)
    relative, generate, _ = FORMATS[name]
    original = generate(random.Random(1)).encode("utf-16")
    path = tmp_path / relative
    path.parent.mkdir(parents=True)
    path.write_bytes(original)
    record, installer = SetupRecord(str(tmp_path / "record.json")), installer_in(tmp_path, name)
    agent_steps.install(plan := SetupPlan(), record, [installer])
    apply(plan)
    assert "sotbus" in path.read_text("utf-16")
    agent_steps.disconnect(plan := SetupPlan(), record, installer)
    apply(plan)
    assert path.read_bytes() == original


@pytest.mark.parametrize("name", FORMATS)
def test_a_settings_file_that_setup_created_is_deleted(tmp_path, name):
    installer = installer_in(tmp_path, name)
    installer.install()
    installer.remove()
    assert not [path for path in tmp_path.rglob("*") if path.is_file()]


@pytest.mark.parametrize(
    ("edited", "expected"),
    [
        ('{"plugin": ["ours", "later"]}', '{"plugin": ["later"]}'),
        ('{"plugin": [\n  "a",\n  "ours",\n  "later"\n]}', '{"plugin": [\n  "a",\n  "later"\n]}'),
        ('{"plugin": [\n  "a", // one\n  "ours"]}', '{"plugin": [\n  "a" // one\n  ]}'),
        ('{"plugin": [\n  "a",\n  "ours" // why\n]}', '{"plugin": [\n  "a"\n  // why\n]}'),
        ('{\n  "a": 1,\n  "plugin": [ // why\n    "ours"\n  ]\n}', '{\n  "a": 1\n  // why\n}'),
    ],
)
def test_what_the_user_wrote_next_to_our_entry_stays(tmp_path, edited, expected):
    def change(settings):
        settings["plugin"].remove("ours")
        if not settings["plugin"]:
            del settings["plugin"]

    path = tmp_path / "tui.jsonc"
    path.write_text(edited)
    documents.edit(str(path), change)
    assert path.read_text() == expected


def test_an_array_of_tables_can_be_edited():
    text = "[[hook]]\nname = 'a'\n[hook.env]\nx = 1\n\n# about b\n[[hook]]\nname = 'b'\n"
    added = documents.edit_toml(text, lambda settings: settings["hook"].append({"name": "c", "env": {"y": 2}}))[0]
    assert added == f'{text}\n[[hook]]\nname = "c"\nenv = {{ y = 2 }}\n'
    assert documents.edit_toml(added, lambda settings: settings["hook"].pop())[0] == text
    assert documents.edit_toml(text, lambda settings: settings["hook"].pop(0))[0] == text[text.index("\n# about") :]


def test_a_yaml_alias_is_left_to_the_user(tmp_path):
    path, text = tmp_path / "config.yaml", "tools: &shared [a]\nenabled: *shared\n"
    path.write_text(text)
    with pytest.raises(documents.ManualEditError) as raised:
        documents.edit(str(path), lambda settings: settings["enabled"].append("b"))
    assert (raised.value.instructions[1:], path.read_text()) == (["enabled:", "- b"], text)


def test_a_new_toml_key_goes_below_its_commented_default():
    before = "[wake]\n# hook = true\n\n# The limit.\n# budget = 0\n\n[other]\n# budget = 1\n"
    after, _ = documents.edit_toml(before, lambda document: document["wake"].update(budget=30))
    assert after == before.replace("# budget = 0\n", "# budget = 0\nbudget = 30\n")
    assert documents.edit_toml(after, lambda document: document["wake"].clear())[0] == before
