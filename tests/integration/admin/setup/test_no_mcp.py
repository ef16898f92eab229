"""``sotbus setup --no-mcp``, as a user runs it."""

import pytest
from support.agent_program import install_program
from support.setup_home import setup_home


@pytest.mark.slow
def test_the_choice_lasts_until_it_is_reversed_or_removed(tmp_path):
    with setup_home(tmp_path) as home:
        plugins = home.path / ".local/share/sotbus/plugins"

        def with_server():
            return sorted(path.parts[-3] for path in plugins.glob("*/sotbus/.mcp.json"))

        install_program(home.bin, "claude")
        install_program(home.bin, "codex")
        home.run("setup", "--yes")
        home.run("setup", "--yes", "--no-mcp")
        assert with_server() == ["codex"]
        assert "plugin installed" not in home.run("setup", "--yes")
        assert "outdated" not in home.check("hooks")["text"]

        home.run("hooks", "remove", "claude")
        home.run("hooks", "install", "claude", "--yes", SOT_SELF_HOST="other")
        assert with_server() == ["codex"]

        home.run("setup", "--yes", "--mcp")
        assert with_server() == ["claude", "codex"]
        assert "plugin installed" not in home.run("setup", "--yes")

        home.run("setup", "--yes", "--no-mcp")
        home.run("setup", "--yes", "--remove")
        assert list(plugins.iterdir()) == []
