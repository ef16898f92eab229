"""Real nodes on loopback whose peers files have rights, and stand-in agents on them."""

from __future__ import annotations

import json
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from sotbus.config import peers_edit
from sotbus.config.key_file import KeyPair, create
from sotbus.config.peers import Peer
from sotbus.plugin.defaults import shared_files
from support.agents import OWN, Agent
from support.node_world import NodeProcess, NodeWorld
from support.world import until
from support.zmq_ends import reserved

TALK = ("send", "reply", "list")

NFS3, NFS4 = (f"{kind} filer.example:/export rw,vers={v},local_lock=none" for kind, v in (("nfs", 3), ("nfs4", 4.2)))


class Site(NodeWorld):
    """One box with a node ``user.host``. Write its peers with :meth:`Federation.link`, then start it."""

    def __init__(self, base: Path, name: str, address: str) -> None:
        base.mkdir()
        super().__init__(base)
        self.name, self.address = name, address
        self.relay_address = ""  # what the entries written from now on dial, in place of the address
        self.user, self.host = name.rsplit(".", 1)
        self.settings = self.config / "sotbus"
        self.settings.mkdir(parents=True)
        self.peers_file = str(self.settings / f"{self.host}.peers.toml")
        self.key = KeyPair.new()
        create(str(self.settings / f"{self.host}.key"), lambda: self.key)
        self.plugins = ["filesystem", "nfs", "zmq"]
        self.more_config = ""
        self.more_environ: dict[str, str] = {}
        self.agents: list[Agent] = []
        self.process: NodeProcess | None = None

    def environ(self, extra=None):
        return super().environ({"SOT_SELF_HOST": self.host} | self.more_environ | dict(extra or {}))

    def configure(self, *, listen: bool = True) -> None:
        (self.settings / f"{self.host}.toml").write_text(
            f'plugins = {json.dumps(self.plugins)}\n[node]\nuser = "{self.user}"\n{self.more_config}\n'
            "[plugin.zmq]\nreconnect_min_s = 0.05\nreconnect_max_s = 0.2\n" + listen * f'listen = "{self.address}"\n'
        )

    def start(self, *, listen: bool = True) -> None:
        self.configure(listen=listen)
        self.process = self.begin()

    def until_linked(self) -> None:
        self.process.until_said("READY=1")
        self.until_links(up=True)

    def until_links(self, *names: str, up: bool) -> None:
        """Wait until the links to these nodes, or to all, are up or down."""
        until(lambda: all(one["up"] == up for one in self.state()["links"] if not names or one["node"] in names))

    def known_names(self) -> dict[str, list[str]]:
        """The names of other nodes that this one has stored."""
        path = self.base / "state" / "sotbus" / "names.json"
        return {one["node"]: one["names"] for one in json.loads(path.read_text())["nodes"]} if path.exists() else {}

    def until_listed(self, *others: Site) -> None:
        until(lambda: all(other.name in self.known_names() for other in others))

    def trust(self, other: Site, **keys: Any) -> None:
        """Write the entry for another node, and have a running node read it. One end of each pair dials."""
        dialled = other.relay_address or other.address
        keys = {"allow": TALK, "address": dialled if other.name > self.name else None} | keys
        peers_edit.put(shared_files, self.peers_file, Peer(other.user, other.host, other.key.public, **keys))
        if self.process is not None:
            self.process.reload()

    def grant_all_boxes(self, *hubs: Site) -> None:
        """Replace the grants in the common config file, and have a running node read them."""
        lines = [f'"{hub.name}" = "{hub.key.public}"\n' for hub in hubs]
        (self.settings / "config.toml").write_text("[link.all_boxes]\n" + "".join(lines))
        if self.process is not None:
            self.process.reload()

    def agent(self, handle: str = "", *, label: str = "", conversation: str = "", harness: str = "claude") -> Member:
        """A live session, with a handle or without."""
        program = "claude" if conversation else harness  # it registers under the harness's name
        made = Member(self, program, f"project{len(self.agents)}")
        self.agents.append(made)
        if handle:
            made.id = made.join(handle)
        else:
            named = ("--label", label) if label else ()
            named += ("--harness", harness, "--conversation", conversation) if conversation else ()
            made.id = made.ok("register", *named).partition("@")[0]
        made.address = f"{made.id}@{self.name}"
        return made

    def service(self, name: str) -> Member:
        """A program that is a service and no session."""
        made = Member(self, "program", f"project{len(self.agents)}")
        self.agents.append(made)
        made.id, made.address = name, made.ok("service", "register", name)
        return made

    def texts(self) -> list[str]:
        """The text of every line in a mailbox of this box."""
        paths = [*(self.base / "state" / "sotbus" / "mail").glob("*/*.jsonl"), *self.home.glob("inbox/*.jsonl")]
        return [json.loads(line)["msg"] for path in paths for line in path.read_text().splitlines() if line]

    def close(self) -> None:
        for agent in self.agents:
            if agent.process.returncode is None:
                agent.end()
        super().close()


class Member(Agent):
    id = address = ""

    def ok(self, *words: str) -> str:
        """The output of a command that must succeed."""
        status, out, errors = self.run(*words)
        assert status == 0, (words, out, errors)
        return out.strip()

    def json(self, command: str, *words: str) -> dict[str, Any]:
        """The result or the error of a command that prints one object."""
        _, out, errors = self.run(command, "--json", *words)
        assert out, errors
        return json.loads(out)

    def send(self, to: str, text: str = "text", *options: str) -> dict[str, Any]:
        return self.json("send", *options, to, text)

    def mail(self) -> list[dict[str, Any]]:
        """Its new lines, as far as they fit an agent's page."""
        return [json.loads(line) for line in self.ok("poll", "--json").splitlines()]

    def all_mail(self) -> list[dict[str, Any]]:
        """All of its new lines. Output to a file has no pages, but the shell makes this slower."""
        status, _, errors = self.command("sh", "-c", '"$@" >mail.json', "sh", *OWN, "poll", "--json")
        assert status == 0, errors
        return [json.loads(line) for line in (self.folder / "mail.json").read_text().splitlines()]


def converse(asker, to, responder):
    """A question, its acknowledgement and reply, and a reply to that; checks what both ends see."""
    sent = asker.send(to, "question", "--key", f"k{to}")
    assert sent.get("outcome") == "delivered", sent
    assert asker.json("message", sent["id"])["state"] == "filed"
    (line,) = responder.mail()
    assert "{id}@{node}".format(**line["sotbus"]["origin"]) == asker.address
    assert line["sotbus"]["id"] == sent["id"]
    assert asker.json("message", sent["id"])["state"] == "shown"
    responder.ok("ack", sent["id"], "on it")
    receipt = asker.json("message", sent["id"])
    assert [fact["by"] for fact in receipt["facts"] if fact["state"] == "acked"] == ["on it"]
    reply = responder.json("reply", sent["id"], "answer")
    assert reply.get("to", {}).get("address") == asker.address, reply
    assert asker.json("message", sent["id"])["state"] == responder.json("message", sent["id"])["state"] == "replied"
    (line,) = asker.mail()
    assert "{id}@{node}".format(**line["sotbus"]["origin"]) == responder.address
    assert (line["sotbus"]["re"], line["sotbus"]["thread"]) == (sent["id"], sent["id"])
    assert responder.json("message", reply["id"])["state"] == "shown"
    asker.ok("reply", reply["id"], "thanks")
    assert [line["msg"] for line in responder.mail()] == ["thanks"]
    for party in (asker, responder):
        thread = party.ok("thread", "--json", sent["id"]).splitlines()
        assert [json.loads(line)["msg"] for line in thread] == ["question", "answer", "thanks"]
    assert asker.send(to, "question", "--key", f"k{to}") == sent
    assert responder.mail() == []


class Federation:
    def __init__(self, base: Path, stack: ExitStack) -> None:
        self._base = base
        self._stack = stack
        self.sites: list[Site] = []

    def site(self, name: str) -> Site:
        made = Site(self._base / name, name, self._stack.enter_context(reserved()))
        self._stack.callback(made.close)
        self.sites.append(made)
        return made

    def link(self, one: Site, other: Site, **keys: Any) -> None:
        """The same entry on both sides."""
        one.trust(other, **keys)
        other.trust(one, **keys)

    def star(self, hub: Site, *spokes: Site, role: str = "linked", **keys: Any) -> None:
        """One user's boxes, as ``sotbus link`` joins them."""
        for site in (hub, *spokes):
            site.more_config += f'[topology]\nhub = "{hub.host}"\n'
        for spoke in spokes:
            hub.trust(spoke, role=role, allow=(*TALK, "forward", "oversee"), same_user=True, **keys)
            allow = (*TALK, "relayed", "oversee")
            spoke.trust(hub, role="hub", allow=allow, same_user=True, default_route=True, **keys)

    def join_people(self, *hubs: Site) -> None:
        """Several people's hubs, as ``sotbus link --all-boxes`` joins them."""
        for hub in hubs:
            others = [other for other in hubs if other is not hub]
            for other in others:
                hub.trust(other, view=False)
            hub.grant_all_boxes(*others)

    def share_folder(self, owner: Site, mounts: dict[Site, str]) -> None:
        """Have other machines mount a site's comm folder. The owner has it on its own disk unless it mounts it too."""
        for site, mount in mounts.items():
            site.home, site.folder = owner.home, owner.folder
            site.more_environ["TEST_MACHINE_ID"] = f"{self.sites.index(site) + 1:032x}"
            site.mountinfo.write_text(f"{site.mountinfo.read_text()}22 21 0:50 / {owner.home} rw,relatime - {mount}\n")
        owner.configure()
        assert owner.command("init").returncode == 0

    def start(self) -> None:
        for site in self.sites:
            site.start()
        for site in self.sites:
            site.until_linked()
