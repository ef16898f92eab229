"""The messages that ``sotbus top`` shows of the person's inbox."""

import asyncio

from sotbus.cli.screen.inbox import InboxSender
from sotbus.wire.results import InboxMessage, InboxPage, PastMessage


class Backlog:
    """A client whose inbox has two unread messages, and returns one at a time."""

    def __init__(self):
        self.pages = [
            [InboxMessage(**{"from": "api"}, id=f"m{number}", at="", text="whole text", number=number, unread=True)]
            for number in (1, 2)
        ]

    async def inbox(self, _work):
        return InboxPage(address="human@vm", is_here=True, messages=self.pages[0])


def test_a_message_stays_whole_on_the_screen_after_it_is_marked_as_read():
    async def read():
        client = Backlog()
        sender = InboxSender(client)
        await sender.mark_read(await sender.complete([]))
        del client.pages[0]
        cut = PastMessage(**{"from": "api"}, id="m1", at="", text="whole")
        return await sender.complete([]), await sender.complete([cut])

    for shown in asyncio.run(read()):
        assert [(mail.id, mail.text, mail.unread) for mail in shown] == [
            ("m1", "whole text", False),
            ("m2", "whole text", True),
        ]
