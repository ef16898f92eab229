"""The package's version, folder and lazy exports. Modules import them from here: the root imports the whole API."""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

__version__ = "0.3.0"

FOLDER = os.path.dirname(os.path.abspath(__file__))


def public_names(
    package: str, homes: "dict[str, str]"
) -> "tuple[list[str], Callable[[str], object], Callable[[], list[str]]]":
    """A package's ``__all__``, ``__getattr__`` and ``__dir__`` (PEP 562). A name is imported when it is first used, so
    that a command starts fast.

    :param homes: names with blanks between them, by the module that defines them; the package itself for its modules.
    """
    home_of = {name: home for home, names in homes.items() for name in names.split()}

    def find(name: str) -> object:
        if name not in home_of:
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        home = home_of[name]
        if home == package:
            __import__(f"{package}.{name}")
            return sys.modules[f"{package}.{name}"]
        __import__(home)
        return getattr(sys.modules[home], name)

    return sorted(home_of), find, lambda: sorted(home_of)
