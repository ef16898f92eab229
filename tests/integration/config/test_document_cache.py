"""Tests of the config cache that need other processes."""

from __future__ import annotations

import pytest
from support.world import World

pytestmark = pytest.mark.quick

TEXT = '[message]\nmax_bytes = 5\n[plugin.nfs]\nname = "ключ"\nmore = {a = [1, 0.1, true], "b c" = -0.0}\n'


def test_commands_cache_the_config_in_the_users_cache_folder(world: World) -> None:
    (world.base / "c.toml").write_text(TEXT)
    env = {"SOTBUS_CONFIG": str(world.base / "c.toml")}
    assert world.sotbus("a", "list", env=env).returncode == 0
    assert not (world.base / ".cache").exists()
    (world.base / ".cache").mkdir()
    assert world.sotbus("a", "list", env=env).returncode == 0
    assert (world.base / ".cache" / "sotbus" / "c.toml.json").is_file()
    (world.base / "xdg").mkdir()
    assert world.sotbus("a", "list", env=env | {"XDG_CACHE_HOME": str(world.base / "xdg")}).returncode == 0
    assert (world.base / "xdg" / "sotbus" / "c.toml.json").is_file()
