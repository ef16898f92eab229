"""A record that is read repeatedly is never out of date."""

import os

from sotbus.client.session.record import RecordReader
from sotbus.plugin.defaults import shared_files


def test_a_change_that_keeps_the_size_and_the_time_is_seen(tmp_path):
    path = tmp_path / "record.json"
    reader = RecordReader(shared_files, str(path))
    for instance in "aab":
        path.write_text(f'{{"instance": "{instance}"}}')
        os.utime(path, (0, 0))
        assert reader.read().instance == instance
    path.unlink()
    assert reader.read() is None
