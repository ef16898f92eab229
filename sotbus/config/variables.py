"""The saved values of the environment variables that plugins need in the node.

They may be secrets, such as a proxy's password, so they have a private file beside the setup record. The node reads
it by itself, and therefore gets them whichever unit or release starts it.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterable, Mapping

from sotbus.errors import ConfigError
from sotbus.folder.folder import remove_quietly
from sotbus.machine.files import read_whole
from sotbus.machine.text import decode_text


def variables_file(record_path: str) -> str:
    """Return the path of the file that belongs to a setup record."""
    return record_path.removesuffix(".json") + ".env"


def read(record_path: str) -> dict[str, str]:
    """Return the saved variables. *Errors*: ConfigError."""
    path = variables_file(record_path)
    try:
        if os.geteuid() == 0 and os.stat(path).st_uid != 0:
            raise ConfigError(f"{path} belongs to another user", hint="run sotbus as that user")
        saved = json.loads(decode_text(read_whole(path)))
        if all(name.isidentifier() and b"\0" not in os.fsencode(value) for name, value in saved.items()):
            return dict(saved)
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}", hint="delete it, then run 'sotbus setup'") from None
    except (ValueError, TypeError, AttributeError):
        pass
    raise ConfigError(f"{path} is not a JSON object of variables", hint="delete it, then run 'sotbus setup'")


def write(record_path: str, values: Mapping[str, str]) -> None:
    """Save the variables in a file that only the user can read; delete it if there are none. *Errors*: OSError."""
    from sotbus.config import documents  # the node only reads

    path = variables_file(record_path)
    if not values:
        remove_quietly(path)
        return
    if os.path.exists(path):
        os.chmod(path, 0o600)  # a rewritten file keeps its mode
    documents.write(path, json.dumps(dict(values), indent=2, sort_keys=True) + "\n")


def updated(saved: Mapping[str, str], shell: Mapping[str, str], names: Iterable[str]) -> dict[str, str]:
    """Return the values to save for some names: the shell's where it has them, and otherwise the saved ones.

    An empty value removes a variable. Names that differ only in case, such as ``https_proxy`` and ``HTTPS_PROXY``, are
    one setting, and come from one source.
    """
    wanted = set(names)
    given = {name: _anchored(value) for name, value in shell.items() if name in wanted}
    replaced, kept = {name.lower() for name in given}, {name.lower() for name, value in given.items() if value}
    earlier = {name: value for name, value in saved.items() if name in wanted and name.lower() not in replaced}
    return earlier | {name: value for name, value in given.items() if name.lower() in kept}


def _anchored(value: str) -> str:
    """Make a relative path absolute, since the node has another working folder."""
    is_relative = not os.path.isabs(value) and (os.path.isfile(value) or ("/" in value and os.path.isdir(value)))
    return os.path.abspath(value) if is_relative else value
