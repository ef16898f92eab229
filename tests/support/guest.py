"""A hub's folder, and a guest that mounts it and may not file mail in it: the two are to be linked."""

from __future__ import annotations

import json
import subprocess

from support.node_world import NodeProcess, NodeWorld
from support.world import until

OTHER_MACHINE = "f" * 32
NFS3 = "nfs filer.example:/export rw,vers=3,local_lock=none"


class Guest:
    """The two boxes; :attr:`trust` is the command that links the guest to its hub."""

    def __init__(self, hub: NodeWorld, box: NodeWorld, address: str) -> None:
        self.hub, self.box = hub, box
        self.hub_env = {"SOT_SELF_HOST": "hub", "SOT_COMM_TEST_HOST": "hub", "TEST_MACHINE_ID": OTHER_MACHINE}
        box.home, box.folder = hub.home, hub.folder
        box.mountinfo.write_text(f"{box.mountinfo.read_text()}22 21 0:50 / {hub.home} rw,relatime - {NFS3}\n")
        top = 'plugins = ["filesystem", "nfs", "zmq"]\n[topology]\nhub = "hub"\n'
        quick = "reconnect_min_s = 0.05\nreconnect_max_s = 0.2\n"
        self._write(hub, "hub", f'{top}[plugin.zmq]\nlisten = "{address}"\n{quick}')
        self._write(box, "vm", f"{top}[plugin.zmq]\n{quick}")
        self.name, hubs_key = self._key(hub, self.hub_env)
        guest, guests_key = self._key(box, {})
        assert hub.command("init", env=self.hub_env).returncode == 0
        self.run(hub, self.hub_env, "keys", "trust", guest, guests_key, "--role", "guest")
        self.trust = ("keys", "trust", self.name, hubs_key, "--role", "hub", "--address", address)

    @staticmethod
    def _write(box: NodeWorld, host: str, text: str) -> None:
        (box.config / "sotbus").mkdir(parents=True)
        (box.config / "sotbus" / f"{host}.toml").write_text(text)

    @staticmethod
    def run(box: NodeWorld, env: dict[str, str], *words: str) -> subprocess.CompletedProcess[str]:
        done = box.command(*words, env=env)
        assert done.returncode == 0, done.stderr
        return done

    def _key(self, box: NodeWorld, env: dict[str, str]) -> tuple[str, str]:
        self.run(box, env, "keys", "new")
        key = json.loads(self.run(box, env, "keys", "show", "--json").stdout)
        return key["node"], key["public_key"]

    def serve_hub(self) -> NodeProcess:
        return self.hub.serve(env=self.hub_env)

    def until_link(self, *, up: bool) -> None:
        until(lambda: [one["up"] for one in self.box.state()["links"]] == [up])
