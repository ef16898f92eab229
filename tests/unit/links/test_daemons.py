"""How long a hub remembers the sot-comm boxes that were linked, and their mail."""

from collections.abc import Iterator
from contextlib import closing

import pytest
from support.world import Clock

from sotbus.config.peers import Peer
from sotbus.links.links import Links
from sotbus.state.store.store import KEPT_S, Store
from sotbus.wire.frames import encode
from sotbus.wire.operations import FileRequest


class Filing:
    """The connection of a daemon that files whatever it is offered."""

    opened_at, offers = 0.0, 0

    async def ask(self, op, payload, _bound_s):
        encode(1, "req", op, payload)
        self.offers += 1
        return {"ok": True}


@pytest.fixture
def store(tmp_path) -> Iterator[Store]:
    with closing(Store(str(tmp_path / "state" / "node.db"), clock=Clock())) as store:
        yield store


@pytest.fixture
def links(store):
    links = Links({}, [])
    links.daemons.load(store, None)
    return links


async def test_a_box_that_stays_down_and_a_message_id_are_forgotten_after_a_day(store, links):
    up, down, mail = Filing(), Filing(), FileRequest("a", "b", "text", message_id="m")
    links.daemons.attach("sotd-up", "up", up)
    links.daemons.attach("sotd-down", "down", down)
    links.daemons.detach("sotd-down", down, "it closed the connection")
    for age_s, linked, offers in ((0, 2, 1), (KEPT_S - 1, 2, 1), (2, 1, 2)):
        store.clock.now += age_s
        await links.daemons.expire()
        assert (await links.ask("sotd-up", mail)).ok
        assert (len(links.linked()), up.offers) == (linked, offers)


async def test_a_box_that_has_moved_to_sotbus_is_no_longer_missed(links):
    link = Filing()
    links.daemons.attach("sotd-gpu", "gpu", link)
    links.replace([Peer("u", "gpu", role="linked")])
    assert links.linked() == ["u.gpu", "sotd-gpu"]
    links.daemons.detach("sotd-gpu", link, "it closed the connection")
    assert links.linked() == ["u.gpu"]


async def test_a_reused_id_and_an_oversized_frame_are_refused_without_an_offer(links):
    links.daemons.attach("sotd-gpu", "gpu", link := Filing())
    mails = [FileRequest("a", "b", text, message_id="m") for text in ("\x01" * 200_000, "first", "second")]
    assert [(await links.ask("sotd-gpu", mail)).code for mail in mails] == ["too_large", "", "conflict"]
    assert link.offers == 1
