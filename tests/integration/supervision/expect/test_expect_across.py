"""Questions to the sessions of another node, here through a hub."""

import json
from concurrent.futures import ThreadPoolExecutor


def test_an_agent_learns_what_a_session_behind_the_hub_is_doing(federation):
    hub, east, west = map(federation.site, ("ann.hub", "ann.east", "ann.west"))
    federation.star(hub, east, west)
    federation.start()
    asker, answering, ending = east.agent("asker"), west.agent("answering"), west.agent("ending")
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(answering.run, "ask", "--wait", "1m", asker.address, "first")
        question = json.loads(asker.ok("poll", "--json", "--wait", "1m"))["sotbus"]["id"]
        error = asker.json("ask", "--wait", "20s", "answering@ann.west", "second")["error"]
        asker.ok("reply", "--expect", "2s", question, "the answer, and a question")
        if (status := waiting.result()[0]) != 0:  # its own check was slow enough to see the second question
            assert (status, "the answer, and a question" in answering.ok("poll")) == (75, True)
        assert error == "mutual_ask" or status == 75
    answering.ok("send", "@asker", "a plain answer")
    sent = asker.send("ending@ann.west", "question", "--expect", "1h")
    ending.mail()
    ending.end()
    assert [line["msg"] for line in asker.mail()] == ["a plain answer"]
    notice = json.loads(asker.ok("poll", "--json", "--wait", "1m"))["sotbus"]["notice"]
    assert (notice["message"], notice["reason"], notice["read"]) == (sent["id"], "ended", True)
