"""A whole lab on real NFS, with each kind of hub: mail between all 42 pairs of boxes, and what stops with the hub."""

import itertools

import pytest
from lab.nfs_site import SEVEN_BOXES, Site
from layouts.layouts import SETUP, Layout
from layouts.matrix import Matrix, cells

pytestmark = [pytest.mark.lab, pytest.mark.slow, pytest.mark.timeout(3600)]

FORMS = ("send-handle", "send-address", "ask-handle", "ask-address")

V4_CLIENTS = ("ws1", "ws2", "ws3")


def layout(hub, pool=(), own_folder=()):
    """Return the steps of docs/lab.md: the pool's hosts run ``setup``, and the other boxes ``link``."""
    steps = [(hub, f"{SETUP} --pool {','.join(pool)}" if pool else SETUP)]
    for box in SEVEN_BOXES:
        if box in own_folder:
            config = rf"""printf '[comm]\nhome = "~/.sot-comm-{box}"\n' >~/.config/sotbus/{box}.toml"""
            steps.append((box, f"mkdir -p ~/.config/sotbus && {config}"))
        if box != hub:
            steps.append((box, SETUP if box in pool else f"sotbus link {hub} --yes"))
    return Layout(hub, SEVEN_BOXES, hub, tuple(steps), pool=pool, own_folder=own_folder)


LAYOUTS = (
    layout("fs", pool=("fs", *V4_CLIENTS, "old")),
    layout("ws1", pool=(*V4_CLIENTS, "old"), own_folder=("fs",)),
    layout("old", pool=(*V4_CLIENTS, "old"), own_folder=("fs",)),
    layout("gpu1", own_folder=("fs", "old")),
)

APPEND_WITHOUT_HUB = {"fs": ("fs",), "ws1": V4_CLIENTS, "old": ("old",), "gpu1": V4_CLIENTS}
"""For each hub, the boxes that write to the shared comm folder themselves."""


@pytest.fixture(
    scope="module",
    params=[pytest.param(lab, id=f"hub-{lab.hub}", marks=pytest.mark.xdist_group(lab.hub)) for lab in LAYOUTS],
)
def matrix(request, site_tools):
    with Site(SEVEN_BOXES) as site:
        shells = {name: site.shell(name) for name in SEVEN_BOXES}
        with Matrix(request.param, shells, timeout_s=120) as matrix:
            yield matrix


@pytest.mark.parametrize("pair", list(itertools.permutations(SEVEN_BOXES, 2)), ids=">".join)
@pytest.mark.parametrize("form", FORMS)
def test_mail(matrix, form, pair):
    (cell,) = (cell for cell in cells(matrix.layout) if (cell.mail.name, cell.sender, cell.recipient) == (form, *pair))
    matrix.check(cell)


def test_while_the_hubs_node_is_down(matrix):
    """Handles work where the sender appends to the recipient's folder. Addresses and replies are held."""
    layout, boxes = matrix.layout, matrix.boxes
    folder, hub = layout.folder, boxes[layout.hub]
    spokes = [name for name in ("fs", "ws2", "ws3", "old", "gpu2") if name != layout.hub]
    pairs = [(boxes[name], boxes["ws3" if name == "ws2" else "ws2"]) for name in spokes if name != "ws3"]
    for sender, recipient in pairs:
        recipient.terminal.run("send", f"{sender.agent.handle}@{sender.name}", "question", says="delivered")
    questions = [sender.agent.read("question") for sender, _ in pairs]
    hub.stop_node()

    found, expected = {}, {}
    for name, other in itertools.product(dict.fromkeys([layout.hub, *spokes]), ("ws2", "gpu2")):
        output = boxes[name].terminal.run("send", f"@agent-{other}", f"outage/{name}/", status=None)
        found[name, other] = output.split()[0]
        appends = folder(name) != "shared" or name in APPEND_WITHOUT_HUB[layout.hub]
        expected[name, other] = "filed" if appends and folder(name) == folder(other) else "FAILED"
    for (sender, recipient), question in zip(pairs, questions, strict=True):
        address = f"{recipient.terminal.handle}@{recipient.name}"
        for words in (("send", address), ("reply", question.id)):
            output = sender.agent.run(*words, f"{words[0]}/{sender.name}/", status=None)
            found[sender.name, words[0]], expected[sender.name, words[0]] = output.split()[0], "held"
    hub.start_node()

    assert found == expected
    for sender, recipient in pairs:
        recipient.terminal.read(f"send/{sender.name}/")
        recipient.terminal.read(f"reply/{sender.name}/")
