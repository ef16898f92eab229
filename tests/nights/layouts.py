"""The boxes of each kind of night, and the commands that set them up."""

from typing import NamedTuple

SETUP = "sotbus setup --yes --no-systemd"


class Layout(NamedTuple):
    boxes: tuple[str, ...]
    """The first is the hub."""
    steps: tuple[tuple[str, str], ...]
    inbox: str = ""
    """The box that has everyone's inbox. Otherwise each has its own."""
    roams: bool = False
    shares_home: bool = False

    def route(self, *ends):
        """Return the boxes that mail between these boxes passes."""
        return {*ends, self.boxes[0]} if len(set(ends)) > 1 else set(ends)


LAYOUTS = {
    "alone": Layout(("desk",), (("desk", SETUP),)),
    "laptop": Layout(
        ("cluster", "laptop"),
        (("cluster", SETUP), ("laptop", SETUP), ("laptop", "sotbus link cluster --via ssh --roaming --yes")),
        inbox="laptop",
        roams=True,
    ),
    "spokes": Layout(
        ("hub", "gpu", "desk"),
        (("hub", SETUP), *((box, f"{SETUP} && sotbus link hub --yes") for box in ("gpu", "desk"))),
    ),
    "pool": Layout(
        ("login1", "login2", "login3"),
        (("login1", f"{SETUP} --pool 'login*'"), ("login2", "sotbus node restart"), ("login3", "sotbus node restart")),
        inbox="login1",
        shares_home=True,
    ),
}
