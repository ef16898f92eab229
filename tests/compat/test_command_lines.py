"""Generated command lines that a release accepted mean the same today, apart from the documented corrections."""

import json
import random

from compat.releases import FIRST
from support.installed import run

from sotbus.cli import commands, shortcut

PARSER = """\
import json
from sotbus.cli import commands
from sotbus.errors import UsageError
accepted = []
for line in json.load(open("lines.json")):
    try:
        accepted.append([line, {key: value for key, value in vars(commands.parse(line)).items() if key != "run"}])
    except (UsageError, SystemExit):
        pass
json.dump(accepted, open("accepted.json", "w"), default=str)
"""

PARSER_OF_0_1 = """\
import json, os, sys
from unittest.mock import Mock
from sotbus.cli import main, options, send

class Parsed(BaseException): ...
def stop(**found):
    raise Parsed(found | {"config": found.get("config") or os.environ.get("SOTBUS_CONFIG")})
def parse(parser, words, parse=options.parse):
    given = parse(parser, words)
    has_text = parser.prog.split()[1] in ("send", "ask", "reply")
    return given if has_text or isinstance(given, int) else stop(**vars(given))
options.parse, type(main.watchdog).start = parse, lambda *_: None
if hasattr(send, "names_address"):
    from sotbus.cli import conversations, send_address
    def to_address(client, given, text_of, where):
        found = {key: value for key, value in vars(given).items() if key not in ("address", "id_", "text")}
        stop(**found, targets=several or list(where.values()), text=text_of(0))
    send_address.send, send._from_stdin = to_address, lambda _: None
    send_address.open_client = conversations.open_client = Mock()
    send_address.send_to_several = lambda _, to, box, one: several.extend(to) or one(to[0])
    send._send = lambda to, id, text, *_: stop(targets=[to], id=id, text=text)
else:
    send._send = lambda _, to, text, id, box: stop(targets=[to or "--broadcast"], id=id, text=text and " ".join(text))
accepted = []
for line in json.load(open("lines.json")):
    several = []
    try:
        main.main(line)
    except Parsed as parsed:
        accepted.append([line, parsed.args[0]])
json.dump(accepted, open("accepted.json", "w"), default=str)
"""

OPTIONS = "--id m|--id -m|--id=m|--key k|--as c|--expires 2h|--expires=2h|--quiet|--json|--broadcast|--wait 5|--id"
MESSAGE = f"{OPTIONS}|@b|@b|@b|@c|guard|guard|x|two_words|two_words|-|-|--|-5|--other|-_item|-h"
PIECES = {
    **dict.fromkeys(["send", "send @b", "send guard", "send --broadcast", "comm send", "ask", "reply"], MESSAGE),
    **dict.fromkeys(["join", "comm join"], "a|b|--name c|--name=d|--name=--|--pid 1|--expertise x_y|--fresh|--"),
    **dict.fromkeys(["status", "status idle", "comm status done", "ack"], "idle|x|a_b|-|--|-5|--json|--as c|--x"),
    **dict.fromkeys(["poll", "inbox --for c", "comm poll"], "--wait|5|--wait=5|--ack|--raw|--json"),
    **dict.fromkeys(["log", "unread", "watch"], "@b|-n 5|-n5|--all|--json|--grep a|--from @b|--unread|--"),
    **dict.fromkeys(["service", "spawn"], "run|release|x|y|--|--token|--name n|--task a_b|-v"),
    **dict.fromkeys(["config", "config check"], "show|path|f|--json|--js|--all|--a|--"),
    **dict.fromkeys(["hooks", "mcp", "node"], "install|status|config|claude|stop|--yes|--json|--reply-only"),
    "keys trust a.b": f"-{'0' * 39}|{'0' * 40}|--role hub|--remove|--user a|--",
    "prune": "@b|--all|--rows|--older 3|--message m|--yes",
}
"""What may follow each start of a line. ``_`` stands for a space inside a word."""


def generated_lines(count):
    choose = random.Random(1)
    for start, pieces in PIECES.items():
        for _ in range(count * 6 if pieces is MESSAGE else count):
            rest = choose.choices([*pieces.split("|"), "--config /b", "--config=/c"], k=choose.randrange(6))
            line = " ".join([choose.choice(["", "", "--config /a"]), start, *rest])
            yield [word.replace("_", " ") for word in line.split()]


def is_corrected(release, line, old):
    """Whether the changelog lists the result that 0.1.0 gave for this line as corrected."""
    if "config" in line and old.keys() == {"action", "config"}:  # 992cb32 refused a missing action after parsing
        return True
    if "text" not in old:
        return line.count("--") > 1 or old.get("note") == "--"
    if "comm" in line:
        return release.commit == "992cb32" or old["text"] == "-"
    if str(old["id"]).startswith("--"):  # 992cb32 took an option for the missing ID
        return True
    if old["targets"] == ["--broadcast"] and str(old["text"]).startswith("--id"):  # or took --id for the text
        return True
    delimited = [word for word in line if word == "-" or " " in word]
    return any(str(old["text"]).startswith((f"{word} --", f"{word} -h")) for word in delimited)


def test_accepted_lines_keep_their_meaning(release, tmp_path):
    (tmp_path / "lines.json").write_text(json.dumps(list(generated_lines(100))))
    is_0_1 = release.commit in (FIRST, "3c96f41")
    done = run(release.packages, "-c", PARSER_OF_0_1 if is_0_1 else PARSER, cwd=tmp_path)
    assert done.returncode == 0, done.stderr[-2000:]
    accepted = json.loads((tmp_path / "accepted.json").read_text())
    assert len(accepted) > 1000
    for line, old in accepted:
        if not (is_0_1 and is_corrected(release, line, old)):
            assert differences(line, old) == {}, line


def differences(line, old):
    new = json.loads(json.dumps(vars(shortcut.parse(line) or commands.parse(line)), default=str))
    old.pop("module", None)  # where the command is implemented
    if old.get("command") == "--":  # the releases' value for "no words"
        old["command"] = []
    if "remove" in old and "key" in old:  # its name in 992cb32
        old["public_key"] = old.pop("key")
    if old.get("public_key"):
        old["public_key"] = old["public_key"].removeprefix("key:")
    return {key: (value, new[key]) for key, value in old.items() if new[key] != value}
