"""What `sotbus.testing` is to an author: fakes that need no pytest, and suites that say what they skip."""

from __future__ import annotations

import re
import subprocess
import sys

import pytest
from support.installed import run

from sotbus import protocols as contracts
from sotbus import testing

WITHOUT_OPTIONAL_FIELDS = """
import pytest
from sotbus.api import Destination
from sotbus.testing import DeliveryContract, Ends, FakeDelivery, FakeTransport, Mailbox, TransportContract
from sotbus.testing import FakeWaker, WakerContract

class TestTransport(TransportContract):
    @pytest.fixture
    async def ends(self):
        return Ends(*FakeTransport.pair(), "near", "far")

class TestDelivery(DeliveryContract):
    @pytest.fixture
    def delivery(self):
        return FakeDelivery("ann.vm")

    @pytest.fixture
    def mailbox(self, delivery):
        def read_back():
            return [{key: line[key] for key in ("from", "to", "msg")} for line in delivery.mailboxes.get("reader", [])]

        return Mailbox(Destination("ann.vm", "reader"), read_back, delivery.blocked)

class TestWaker(WakerContract):
    @pytest.fixture
    def waker(self):
        return FakeWaker()

    @pytest.fixture
    def environ(self):
        return {"FAKE_SESSION": "7"}
"""


@pytest.mark.slow
def test_a_suite_passes_without_the_optional_fields_and_names_them_in_its_skips(tmp_path):
    (tmp_path / "test_mine.py").write_text(WITHOUT_OPTIONAL_FIELDS)
    done = run(tmp_path, "-m", "pytest", "-q", "-rs", cwd=tmp_path)
    assert done.returncode == 0, done.stdout
    skips = re.findall(r"^SKIPPED \[(\d+)\] .+?: needs (\S+),", done.stdout, re.MULTILINE)
    once = ("Ends.impostor", "Mailbox.box", "Mailbox.read_more", "was_woken")
    expected = [*(("1", name) for name in once), ("9", "Ends.outage")]
    assert sorted(skips) == expected, done.stdout


def modules_after(code: str) -> set[str]:
    """What a fresh interpreter has loaded after some code."""
    script = f"import sys\n{code}\nprint(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    return set(done.stdout.split())


@pytest.mark.quick
def test_fakes_are_imported_without_pytest() -> None:
    fakes = ", ".join(name for name in testing.__all__ if name.startswith("Fake"))
    assert "pytest" not in modules_after(f"from sotbus.testing import {fakes}")


@pytest.mark.never_rerun
def test_the_fake_lock_manager_is_imported_without_trio() -> None:
    assert "trio" not in modules_after("from sotbus.testing import FakeLockManager; FakeLockManager()")


def test_every_protocol_of_a_plugin_has_a_suite_and_a_fake() -> None:
    protocols = {name for name, one in vars(contracts).items() if getattr(one, "_is_protocol", False)} - {"Protocol"}
    assert {f"Fake{name}" for name in protocols} <= set(testing.__all__)
    assert {f"{name}Contract" for name in protocols - {"Inbound"}} <= set(testing.__all__)
