"""Set up boxes by the numbered steps in the headers of ``conf/*.toml``, as Ansible would."""

import json
import re

from support.paths import ROOT

KINDS = {
    "linked-box": "linked",
    "guest": "guest",
    "shared-home": "guest",
    "laptop-dial-out": "laptop",
    "laptop-and-cluster": "laptop",
    "federated": "peer",
}
"""The placeholder by which the hub's steps name a box that follows each example."""


def read_steps(example):
    """Return where the header says to save the file, and its commands."""
    header = re.sub(r" \\\n# +", " ", (ROOT / f"conf/{example}.toml").read_text())
    path = re.search(r"^#   1\. Save this file as ~/(\S+\.toml)", header, re.MULTILINE)[1]
    return path, re.findall(r"^#   (?:\d\.|    ) (sotbus .*)", header, re.MULTILINE)


def follow_examples(examples):
    """Follow the steps of each box's example. Calling it again repeats them. Return all output.

    :param examples: the example of each ``Shell``, such as ``{gpu: "hub", desk: "linked-box"}``. The first is the hub.
        A later call may add boxes.
    """
    hub, *spokes = examples
    commands, output = {}, ""
    for shell, example in examples.items():
        path, commands[shell] = read_steps(example)
        path = path.replace("<host>", shell.box.name)
        text = re.sub(r'(?m)^hub = "[^"]*"', f'hub = "{hub.box.name}"', (ROOT / f"conf/{example}.toml").read_text())
        if not shell.run(f"ls ~/{path} 2>/dev/null", None):
            shell.write(path, text)
        while commands[shell][0].startswith("sotbus keys new"):  # the next steps need the other boxes' keys
            output += shell.run(commands[shell].pop(0))
    keys = {}
    for shell, example in examples.items():
        others = [(KINDS[examples[spoke]], spoke) for spoke in spokes]
        if shell is not hub:
            others = [("peer" if example == "federated" else "hub", hub)]
        for command in commands[shell]:
            if not command.startswith("sotbus keys trust"):
                output += shell.run(command)
                continue
            for kind, other in (pair for pair in others if f".<{pair[0]}> " in command):
                if "<key>" in command and other not in keys:
                    keys[other] = json.loads(other.run("sotbus keys show --json"))["public_key"]
                values = {"user": shell.user, "friend": other.user, kind: other.box.name, "key": keys.get(other)}
                output += shell.run(re.sub(r"<(\w+)>", lambda found, values=values: values[found[1]], command))
    return output
