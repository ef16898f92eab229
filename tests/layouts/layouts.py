"""The matrix's table of layouts: boxes, the steps that set them up, and what each box may see of the others."""

from typing import NamedTuple


class Layout(NamedTuple):
    name: str
    homes: dict[str, str]
    """For each box, where its home is: ``disk`` is its own, and all others are the file server's."""
    hub: str
    steps: tuple[tuple[str, str], ...] = ()
    """Pairs of a box and a shell command."""
    examples: tuple[str, ...] = ()
    """For each box in turn, the file in ``conf/`` whose steps it follows. The first box is then the hub."""
    pool: tuple[str, ...] = ()
    roaming: tuple[str, ...] = ()
    own_folder: tuple[str, ...] = ()
    """The boxes that have the shared home, but not its comm folder."""
    sot_comm: tuple[str, ...] = ()
    """Further boxes, each with its own disk, that run the stand-in for sot-comm and link to the hub over ssh."""

    def folder(self, box):
        return box if self.homes[box] == "disk" or box in self.own_folder else "shared"

    def sees(self, sender, recipient):
        """Whether the recipient's node is in the sender's view, where bare names are looked up."""
        pair = {sender, recipient}
        return self.hub in pair and not pair <= set(self.pool) and not pair & set(self.roaming)

    def sees_handles(self, sender, recipient):
        """Whether the sender's view has a node that uses the recipient's comm folder."""
        view = [box for box in self.homes if box == sender or self.sees(sender, box)]
        return self.folder(recipient) in map(self.folder, view)

    def in_pool(self, sender, recipient):
        return {sender, recipient} <= set(self.pool)

    def has_inbox(self, _sender, recipient):
        return recipient == self.hub or recipient not in self.pool

    def reports_to(self, sender, recipient):
        """Whether the person's inbox in the sender's config is on the recipient."""
        return recipient == self.hub and not self.has_inbox(recipient, sender)


SETUP = "sotbus setup --yes"

LAYOUTS = (
    Layout(
        "server",
        {"fs": "server", "ws1": "nfs4", "ws2": "nfs3", "gpu": "disk"},
        hub="fs",
        steps=(
            ("fs", SETUP),
            ("ws1", "sotbus link fs --yes"),
            ("ws1", SETUP),
            ("ws2", SETUP),  # it links by itself
            ("gpu", "sotbus link ws1 --yes"),
        ),
        sot_comm=("old",),
    ),
    Layout(
        "workstation",
        {"fs": "server", "ws1": "nfs4", "ws2": "nfs4", "ws3": "sshfs"},
        hub="ws1",
        steps=(
            ("ws1", SETUP),
            ("ws2", SETUP),
            ("ws2", "sotbus link ws1 --yes"),
            ("ws1", "sotbus link ws3 --yes"),
            ("fs", "sotbus link ws1 --yes 2>&1 | grep 'could not send by handle'"),
            ("fs", r"""printf '[comm]\nhome = "~/.sot-comm-fs"\n' >~/.config/sotbus/fs.toml"""),
            ("fs", "sotbus link ws1 --via ssh --yes"),
        ),
        own_folder=("fs",),
    ),
    Layout(
        "own_disk",
        {"gpu": "disk", "ws1": "nfs4", "ws2": "nfs4"},
        hub="gpu",
        steps=(("ws1", "sotbus link gpu --yes"), ("ws2", "sotbus link gpu --yes")),
    ),
    Layout(
        "pool",
        {"fs": "server", "ws1": "nfs4", "ws2": "sshfs", "laptop": "disk"},
        hub="fs",
        steps=(
            ("fs", f"{SETUP} --pool 'fs,ws*'"),
            ("laptop", "sotbus link fs --via ssh --roaming --yes"),
        ),
        pool=("fs", "ws1", "ws2"),
        roaming=("laptop",),
    ),
    Layout(
        "conf",
        {"ws1": "nfs4", "ws2": "nfs4", "ws3": "nfs3", "gpu": "disk"},
        hub="ws1",
        examples=("hub", "shared-home", "guest", "linked-box"),
    ),
)
