"""SIGKILL of a node while scripts send over HTTP, each under a key, and repeat until there is a response."""

from __future__ import annotations

import http.client
import random
import signal
import threading
import time
from collections import Counter
from functools import partial

import pytest
from support.http_node import Place
from support.node_world import NodeWorld
from support.world import until

pytestmark = [pytest.mark.faults, pytest.mark.slow]

SCRIPTS = 4
KILLS = 20


def test_a_request_retried_until_it_gets_a_response_is_filed_once(nodes: NodeWorld) -> None:
    place = Place(nodes, "[limits]\nanonymous_per_min = 1000000\n[mail]\nmax_unread = 1000000\n")
    name, _ = place.service()
    answered: dict[str, str] = {}
    is_over = threading.Event()

    def send(script: int) -> None:
        number = 0
        while not is_over.is_set():
            text = f"{script}.{number}"
            body = {"to": name, "text": text, "idempotency_key": text, "from": f"script {script}"}
            try:
                found = place.anybody.exchange("POST", "/v1/messages", body)
            except (OSError, http.client.HTTPException):
                time.sleep(0.01)  # the node is not there
                continue
            if found.status == 202:
                answered[text] = found.body["id"]
                number += 1
            else:
                assert found.status in (429, 503, 504), found  # it is ending, or starting

    def has(count: int) -> bool:
        return len(answered) >= count

    scripts = [threading.Thread(target=send, args=(script,)) for script in range(SCRIPTS)]
    for script in scripts:
        script.start()
    try:
        for _ in range(KILLS):
            wanted = len(answered) + SCRIPTS
            until(partial(has, wanted))
            time.sleep(random.uniform(0, 0.01))
            place.node.end(signal.SIGKILL)
            place.node = nodes.serve()
    finally:
        is_over.set()
        for script in scripts:
            script.join()
    lines = {line["msg"]: line["sotbus"]["id"] for line in place.lines(name)}
    assert max(Counter(line["msg"] for line in place.lines(name)).values()) == 1
    assert {text: lines.get(text) for text in answered} == answered
    assert len(lines) <= len(answered) + SCRIPTS  # the last ones were not repeated
    print(f"{KILLS} kills, {len(answered)} messages")
