"""A new node reads the data that an old one stored, and the two can be linked."""

import json

import pytest
from compat.machine import Machine, Session
from compat.releases import WORKING_TREE
from http_client import HttpClient
from world import until
from zmq_ends import reserved


def test_threads_receipts_idempotency_keys_mutes_and_tokens_survive(machine):
    machine.config.write_text("[http]\nsocket = true\n")
    machine.serve()
    api, web, noisy = (Session(machine, name) for name in ("api", "web", "noisy"))
    for session in (api, web, noisy):
        session("join")
    send = ("send", "--key", "once", "api-vm", "which port?")
    question = web.json(*send)[0]["id"]
    api("poll")
    api("reply", question, "8080")
    api("mute", machine.registry()["noisy-vm"]["instance"])
    token = noisy("service", "register", "guard", "--token").split()[-1]
    web("send", "guard", "may I deploy?")

    machine.upgrade("new node")

    assert web.json(*send)[0]["id"] == question
    assert api.json("poll") == []
    assert web.json("message", question)[0]["state"] == "replied"
    assert [message["msg"] for message in web.json("thread", question)] == ["which port?", "8080"]
    noisy.begin("sotbus send --json api-vm hello")
    assert "op_denied" in noisy.result()[1]
    inbox = HttpClient(str(machine.runtime / "sotbus" / "http.sock"), token).get("/v1/inbox").body
    assert [message["text"] for message in inbox["messages"]] == ["may I deploy?"]


@pytest.mark.parametrize("upgraded", ["hub", "laptop"])
def test_mail_crosses_a_link_between_an_old_and_a_new_node(release, tmp_path, upgraded):
    with (
        reserved() as address,
        Machine(tmp_path / "hub", release, "hub") as hub,
        Machine(tmp_path / "laptop", release, "laptop") as laptop,
    ):
        config = 'plugins = ["filesystem", "zmq"]\n[topology]\nhub = "hub"\n'
        hub.config.write_text(f'{config}[plugin.zmq]\nlisten = "{address}"\n')
        laptop.config.write_text(f'{config}folder = "own"\n')
        api, web = Session(hub, "api"), Session(laptop, "web")
        for own, other, options in (
            (api, web, ["--role", "hub", "--address", address]),
            (web, api, ["--role", "linked"]),
        ):
            own("keys", "new")
            key = json.loads(own("keys", "show", "--json"))
            other("keys", "trust", *options, "--", key["node"], key["public_key"])
            own("join", "--name", own.folder.name)
        (hub if upgraded == "hub" else laptop).install(WORKING_TREE)
        hub.serve()
        laptop.serve()
        until(lambda: all(session.json("node")[0]["links"][0]["up"] for session in (api, web)))
        for sender, recipient in ((api, web), (web, api)):
            sender("send", f"@{recipient.folder.name}", "over the link")
            assert [message["msg"] for message in recipient.json("poll")] == ["over the link"]
