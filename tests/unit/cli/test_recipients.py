"""How ``sotbus recipients`` reports the nodes that it could not list."""

from types import SimpleNamespace

from sotbus.cli import commands, recipients
from sotbus.wire.results import NodeAnswer, Recipients


def test_a_peer_that_withholds_the_list_right_is_not_called_unreachable(monkeypatch, capsys):
    reason = "it does not grant ann.alpha the right 'list'"
    listing = Recipients(recipients=[], nodes=[NodeAnswer(node="bob.beta", status="unreachable", detail=reason)])
    monkeypatch.setattr(recipients, "open_client", lambda: None)
    monkeypatch.setattr(recipients, "make_node_client", lambda _: SimpleNamespace(listing=lambda *_, **__: listing))
    assert recipients.run_recipients(commands.parse(["recipients"])) == 0
    assert capsys.readouterr().err == f"bob.beta is not listed: {reason}\n"
