"""Reading the setup record."""

import json

from sotbus.admin.setup.record import SetupRecord


def test_a_record_with_a_field_that_is_no_longer_used_opens(tmp_path):
    path = tmp_path / "vm.setup.json"
    path.write_text(json.dumps({"version": 1, "unit": "/units/sotbus-vm.service", "old_servers": [[3, 30]]}))
    assert SetupRecord.load(str(path)) == SetupRecord(str(path), unit="/units/sotbus-vm.service")
