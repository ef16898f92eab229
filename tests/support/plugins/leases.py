"""A sound lock manager with leases, whose server is a JSON file. Tests break it by overriding one method."""

import fcntl
import json
import os
import threading
import time
from contextlib import contextmanager

from sotbus.api import LockTimeoutError


class Leases:
    identity = "leases locks.lab"
    proves_fresh_read = False
    fences_data = False

    def __init__(self, server, lease_s):
        self.server = server
        self.lease_s = lease_s

    def key(self, path):
        return "/".join(path.split("/")[-2:])

    def new_token(self):
        return os.urandom(8).hex()

    def fence(self, fd, bound_s):
        return True

    @contextmanager
    def hold(self, path, exclusive, bound_s):
        deadline = time.monotonic() + bound_s
        token = self.new_token()
        done = threading.Event()
        with open(path, "a+"):
            key = self.key(path)
            renewal = threading.Thread(target=self.renew, args=(key, token, done), daemon=True)
            try:
                while not self.take(key, token, exclusive):
                    if time.monotonic() >= deadline:
                        raise LockTimeoutError
                    time.sleep(0.02)
                renewal.start()
                yield
            finally:
                done.set()
                if renewal.is_alive():
                    renewal.join()
                self.release(key, token)

    def take(self, key, token, exclusive):
        with self.holders(key) as holders:
            if any(exclusive or holder["exclusive"] for holder in holders.values()):
                return False
            holders[token] = {"exclusive": exclusive, "until": time.monotonic() + self.lease_s}
            return True

    def renew(self, key, token, done):
        while not done.wait(self.lease_s / 10):
            with self.holders(key) as holders:
                if token in holders:
                    holders[token]["until"] = time.monotonic() + self.lease_s

    def release(self, key, token):
        with self.holders(key) as holders:
            holders.pop(token, None)

    @contextmanager
    def holders(self, key):
        """Yield the unexpired holds of a key, and save the changes to them in a way that survives a kill."""
        with open(f"{self.server}.turn", "a") as turn:
            fcntl.flock(turn, fcntl.LOCK_EX)
            locks = json.loads(self.server.read_text()) if self.server.exists() else {}
            locks[key] = {token: hold for token, hold in locks.get(key, {}).items() if hold["until"] > time.monotonic()}
            yield locks[key]
            draft = self.server.with_suffix(".new")
            draft.write_text(json.dumps(locks))
            draft.replace(self.server)
