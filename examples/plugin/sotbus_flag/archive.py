import json
import logging

import trio

from sotbus.api import BoxFacts, Delivery, Filing, FolderDelivery, Receipt, hookimpl


class Archive:
    def __init__(self, inner: FolderDelivery) -> None:
        self.inner, self.reaches, self.serve = inner, inner.reaches, inner.serve

    async def deliver(self, filing: Filing, deadline_s: float) -> Receipt:
        receipt = await self.inner.deliver(filing, deadline_s)
        try:
            async with await trio.open_file(f"{self.inner.folder.root}/archive.jsonl", "a") as file:
                await file.write(json.dumps([filing.sender, filing.to, filing.text]) + "\n")
        except OSError as error:  # the message is filed, so the send must not fail
            logging.getLogger(__name__).warning("not archived: %s", error)
        return receipt


@hookimpl
def sotbus_delivery(box: BoxFacts) -> Delivery | None:
    inner = FolderDelivery.of(box, "")  # under any lock manager
    return Archive(inner) if inner else None
