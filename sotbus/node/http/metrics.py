"""Prometheus metrics. They contain no addresses or message text, so they reveal nothing about the mail."""

from __future__ import annotations

from typing import TYPE_CHECKING

from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.registry import Collector

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Mapping

    from prometheus_client import Metric

    from sotbus.wire.results import NodeStatus

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"


class Metrics(Collector):
    """A Prometheus collector that reads the node's counters at each scrape.

    :param status: returns the node's status, as shown by ``sotbus node --json``.
    :param requests: request counts by operation and outcome (``ok`` or the error code).
    """

    def __init__(self, status: Callable[[], NodeStatus], requests: Mapping[tuple[str, str], int]) -> None:
        self._status = status
        self._requests = requests
        self._registry = CollectorRegistry()
        self._registry.register(self)

    def text(self) -> bytes:
        """Render all metrics in the Prometheus text format."""
        return generate_latest(self._registry)

    def collect(self) -> Iterator[Metric]:
        status = self._status()
        yield GaugeMetricFamily("sotbus_up_seconds", "Time since the node started, in seconds.", status.up_s)
        requests = CounterMetricFamily(
            "sotbus_requests",
            "Requests by operation and outcome ('ok' or the error code).",
            labels=("op", "outcome"),
        )
        for (operation, outcome), count in sorted(self._requests.items()):
            requests.add_metric((operation, outcome), count)
        yield requests
        filings = CounterMetricFamily("sotbus_filings", "Sends by outcome.", labels=("outcome",))
        for outcome, count in sorted(status.filings.items()):
            filings.add_metric((outcome,), count)
        yield filings
        mailboxes = status.mailboxes
        yield GaugeMetricFamily("sotbus_filings_waiting", "Messages waiting to be written.", mailboxes.depth)
        yield CounterMetricFamily("sotbus_lines_written", "Messages written and synced to disk.", mailboxes.lines)
        yield CounterMetricFamily("sotbus_syncs", "Mailbox syncs to disk.", mailboxes.syncs)
        links = GaugeMetricFamily("sotbus_links", "Links to other nodes, by state (up or down).", labels=("state",))
        up = sum(link.up for link in status.links)
        links.add_metric(("up",), up)
        links.add_metric(("down",), len(status.links) - up)
        yield links
        yield GaugeMetricFamily("sotbus_stalls", "Reported stalls that are not over.", len(status.stalls or ()))
