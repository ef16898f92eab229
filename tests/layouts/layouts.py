"""The matrix's table of layouts: boxes, the steps that set them up, and what each box may see of the others."""

import itertools
from typing import NamedTuple

from netns.examples import follow_examples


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
    dialling: tuple[str, ...] = ()
    """The boxes that dial their hub over ssh, and so do not let it oversee them."""
    own_folder: tuple[str, ...] = ()
    """The boxes that have the shared home, but not its comm folder."""
    sot_comm: tuple[str, ...] = ()
    """Further boxes, each with its own disk, that run the stand-in for sot-comm and link to the hub over ssh."""

    def set_up(self, shells):
        if self.examples:
            follow_examples(dict(zip(map(shells.get, self.homes), self.examples, strict=True)))
        for name, step in self.steps:
            shells[name].run(step)

    def pairs(self):
        return list(itertools.permutations(self.homes, 2))

    def find_hub(self, _box):
        return self.hub

    def folder(self, box):
        return box if self.homes[box] == "disk" or box in self.own_folder else "shared"

    def sees(self, sender, recipient):
        """Whether the recipient's node is in the sender's view, which bare IDs and registered services need."""
        pair = {sender, recipient}
        return self.hub in pair and not pair <= set(self.pool) and not pair & set(self.roaming)

    def works_without(self, sender, off):
        """Whether the sender can file mail while another box is off. A guest may need the hub for that."""
        return off != self.hub or self.folder(sender) == sender

    def in_pool(self, sender, recipient):
        return {sender, recipient} <= set(self.pool)

    def has_inbox(self, _sender, recipient):
        return recipient == self.hub or recipient not in self.pool

    def reports_to(self, sender, recipient):
        """Whether the person's inbox in the sender's config is on the recipient."""
        return recipient == self.hub and not self.has_inbox(recipient, sender)


class People(NamedTuple):
    """A layout of several Unix users, who share its hosts. Its boxes are named ``USER.HOST``."""

    name: str
    hosts: dict[str, str]
    """For each host, where its homes are."""
    hubs: tuple[str, ...]
    steps: tuple[tuple[str, str], ...]
    """Pairs of a box and a shell command, with which each user sets up their own boxes."""
    later: tuple[tuple[str, str], ...] = ()
    """The steps that follow once the hubs are linked."""
    pool: tuple[str, ...] = ()
    dialling: tuple[str, ...] = ()

    sot_comm = ()

    @property
    def homes(self):
        boxes = {*self.hubs, *dict(self.steps + self.later)}
        return {box: self.hosts[box.split(".")[1]] for box in sorted(boxes)}

    def without_hosts(self, *names):
        def keep(steps):
            return tuple((box, step) for box, step in steps if box.split(".")[1] not in names)

        hosts = {host: home for host, home in self.hosts.items() if host not in names}
        return self._replace(hosts=hosts, steps=keep(self.steps), later=keep(self.later))

    def open_shells(self, site):
        """Return a shell for each box, on a network or site that has the hosts."""
        shells = {}
        for box in self.homes:
            user, host = box.split(".")
            shells[box] = site.shell(host, user)
        return shells

    def set_up(self, shells):
        for name, step in self.steps:
            shells[name].run(step)
        link_people([shells[hub] for hub in self.hubs])
        for name, step in self.later:
            shells[name].run(step)

    def pairs(self):
        """Return the pairs of boxes that belong to different users."""
        pairs = itertools.permutations(self.homes, 2)
        return [(box, other) for box, other in pairs if self.find_hub(box) != self.find_hub(other)]

    def find_hub(self, box):
        return next(hub for hub in self.hubs if hub.split(".")[0] == box.split(".")[0])

    def are_people(self, sender, recipient):
        return SERVICE_ACCOUNT not in (sender, recipient)

    def is_to_hub(self, _sender, recipient):
        return recipient in self.hubs

    def is_to_guest(self, _sender, recipient):
        return recipient not in self.hubs and self.homes[recipient] != "disk"

    def has_inbox(self, sender, recipient):
        return self.are_people(sender, recipient) and (recipient in self.hubs or recipient not in self.pool)


def link_people(hubs):
    """Link all boxes of several users, with two commands in the shell of each one's hub."""
    invitations = "".join(hub.run("sotbus link --invite") for hub in hubs)
    for hub in hubs:
        hub.write("lab.txt", invitations)
        hub.run("sotbus link --accept-file ~/lab.txt --all-boxes --yes")


SERVICE_ACCOUNT = "svc.fs"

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
        dialling=("fs",),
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
        dialling=("laptop",),
    ),
    Layout(
        "conf",
        {"ws1": "nfs4", "ws2": "nfs4", "ws3": "nfs3", "gpu": "disk"},
        hub="ws1",
        examples=("hub", "shared-home", "guest", "linked-box"),
    ),
)

PEOPLE_ON_SERVER = People(
    "people_on_server",  # no guest can append
    {"fs": "server", "ws1": "nfs4", "old": "nfs3", "gpu1": "disk", "laptop": "disk"},
    hubs=("ann.fs", "bob.fs", SERVICE_ACCOUNT),
    steps=(
        ("ann.fs", f"{SETUP} --pool 'fs,ws*'"),
        ("ann.ws1", SETUP),
        ("ann.laptop", "sotbus link fs --via ssh --roaming --yes"),
        ("bob.fs", SETUP),
        ("bob.old", SETUP),
        ("bob.gpu1", "sotbus link fs --yes"),
    ),
    later=(("ann.gpu1", "sotbus link fs --yes"),),
    pool=("ann.fs", "ann.ws1"),
    dialling=("ann.laptop",),
)

PEOPLE_ON_WORKSTATIONS = People(
    "people_on_workstations",  # both guests append
    {"ws1": "nfs4", "ws2": "nfs4"},
    hubs=("ann.ws1", "bob.ws2"),
    steps=(("ann.ws1", SETUP), ("ann.ws2", "sotbus link ws1 --yes"), ("bob.ws2", f"{SETUP} --pool 'ws*'")),
    later=(("bob.ws1", SETUP),),
    pool=("bob.ws1", "bob.ws2"),
)
