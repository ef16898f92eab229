"""Setup finds the MCP servers that older releases started. make compat tests it with real ones."""

from sotbus.setup import legacy
from sotbus.setup.record import SetupRecord


def test_servers_from_before_the_installation_are_found_although_a_process_exits_meanwhile(tmp_path, monkeypatch):
    def arguments(pid):
        if pid == 1:
            raise ProcessLookupError
        return ["python", "/bin/sotbus", "serve" if pid == 2 else "mcp"]

    monkeypatch.setattr(legacy, "own_pids", lambda: [1, 2, 3, 4])
    monkeypatch.setattr(legacy, "arguments_of", arguments)
    monkeypatch.setattr(legacy, "start_ticks", lambda pid: f"{pid}0")
    monkeypatch.setattr(legacy.system, "age_s", lambda start: float("-inf" if start == 40 else "inf"))
    legacy.remember_old_servers(first := SetupRecord(str(tmp_path / "record")))
    assert first.old_servers == [[3, 30]]
    first.save()
    legacy.remember_old_servers(later := SetupRecord(first.path))
    assert later.old_servers == []
