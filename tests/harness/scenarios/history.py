"""The owner finds out, in a terminal that has not joined, what three agents on two boxes have said."""

import re

from harness.agents import MESSAGE_ID, Claude, Codex
from harness.scenario import scenario
from harness.scenarios.roaming import CLUSTER, linked_laptop, say
from harness.terminal import wait_until


def ask(asker, to, responder, question, answer):
    """Let one idle agent ask another, and read the reply."""
    asker.begin_turn()
    responder.expect_idle()
    say(asker, "send", to=to, text=question if isinstance(asker, Codex) else f"'{question}'")
    asker.end_turn()
    responder.expect_wake(0)
    message_id = MESSAGE_ID.search(responder.read_mail())[0]
    say(responder, "reply", id=message_id, text=answer if isinstance(responder, Codex) else f"'{answer}'")
    responder.end_turn()
    asker.expect_wake(0)
    assert answer in asker.read_mail()
    asker.end_turn()


def work_and_close_one(laptop, cluster):
    lead = laptop.start(Claude, environ={"SOT_COMM_NAME": "web"})
    coder = laptop.start(Codex)
    trainer = cluster.start(Claude, environ={"SOT_COMM_NAME": "train"})
    ask(lead, coder.handle, coder, "which port does the service listen on?", "8080; see docs/ports.md")
    ask(coder, f"{trainer.handle}@cluster", trainer, "is the checkpoint ready?", "yes, it is run7/best.pt")
    trainer.quit()
    wait_until(lambda: not cluster.live_handles(), "the trainer leaves")
    return lead, coder, trainer


@scenario(environ=CLUSTER)
def owner_reads_the_history(cluster):
    with linked_laptop(cluster) as laptop:
        lead, coder, trainer = work_and_close_one(laptop, cluster)
        feed = laptop.run("sotbus", "human", "feed").stdout
        assert re.findall(r"(\S+) -> (\S+) +(\w+)", feed) == [
            (lead.handle, coder.handle, "which"),
            (coder.handle, lead.handle, "8080"),
            (coder.handle, f"{trainer.handle}@cluster", "is"),
            (f"{trainer.handle}@cluster", coder.handle, "yes"),
        ]
        far_feed = laptop.run("sotbus", "on", "cluster", "human", "feed", trainer.handle).stdout
        assert f"{trainer.handle} -> {coder.handle}@laptop" in far_feed

        hint = laptop.run("sotbus", "human", "send", trainer.handle, "later", status=1).stderr
        address = re.search(r"send to ([^\s;]+)", hint)[1]
        assert "queued" in laptop.run("sotbus", "human", "send", address, "later").stdout
        assert f"'sotbus on cluster spawn --resume {trainer.handle}'" in hint
