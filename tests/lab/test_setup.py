"""``sotbus setup`` in a home folder on NFS."""

import sys

import pytest

pytestmark = pytest.mark.lab


def test_setup_puts_the_state_on_a_local_disk_in_the_config_of_this_host(lab, shared, tmp_path):
    box, folder = lab.box("a"), f"{shared}/.config/sotbus"
    box.mount("/var/tmp", "none", "hostfs", str(tmp_path))  # its local disk
    box.call("os.makedirs(path), open(path + '/config.toml', 'w').write('# shared')", path=folder)

    def sotbus(*words, status=0):
        environ = {"HOME": shared, "PATH": "/nowhere", "XDG_RUNTIME_DIR": "/run"}
        done = box.run([sys.executable, "-m", "sotbus", *words], environ)
        assert done.returncode == status, done
        return done.stdout + done.stderr

    assert "network mount" in sotbus("serve", status=1)
    try:
        assert 'node.state = "/var/tmp/sotbus-state-0"' in sotbus("setup", "--yes")
    finally:
        stopped = sotbus("node", "stop")
    assert "Stopped" in stopped
    assert "node.db" in box.call("os.listdir('/var/tmp/sotbus-state-0')")
    assert "sotbus-state-0" in box.call("open(path).read()", path=f"{folder}/a.toml")
    assert box.call("open(path).read()", path=f"{folder}/config.toml") == "# shared"
