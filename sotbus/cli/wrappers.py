"""The small programs that ``sotbus init`` installs for other programs to call: the wrappers in ``bin/``, and ``sotd``.

Clients of sot-comm 0.6 reach a daemon only by starting ``sotd``. Where no Ship of Tools is installed, a script of that
name in ``~/.local/bin`` does for them what ``sotbus bridge`` does.
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys

import sotbus
from sotbus.cli import output
from sotbus.comm.folder import create_file, make_folder, make_folders, open_regular, remove_quietly, write_whole
from sotbus.comm.lock import manager_record
from sotbus.comm.topology import GUEST
from sotbus.errors import FolderError
from sotbus.files import is_there, sync_file
from sotbus.machine.box import first_line

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Mapping

    from sotbus.comm.client import Client

WRAPPED = ("join", "leave", "send", "poll", "unread", "list")
"""Commands that get a ``comm-<command>.sh`` in the comm folder's ``bin/``."""

MARK = "# Written by sotbus init."
STAMP = "sotbus "
"""The beginning of our wrappers' second line, and of our VERSION."""

SOTD_PATHS = (".local/share/sot/bin/sotd", ".cargo/bin/sotd", ".local/bin/sotd")
"""Where clients of sot-comm 0.6 expect ``sotd`` in the home folder, after ``$SOTD_BIN`` and ``$PATH``."""

SHIM_PATH = SOTD_PATHS[-1]

SHIM = """\
#!/bin/sh
{mark}
# It stands in for the command "sotd" of Ship of Tools, for clients that reach their daemon by starting it.
case "$1 $2" in
"stdio-bridge "*) shift; exec {sotbus} bridge "$@" ;;
"session-socket-path "*) exec {sotbus} bridge --print socket ;;
"topology relay-endpoint") exec {sotbus} bridge --print relay ;;
"comm "*) exec {sotbus} "$@" ;;
esac
echo "sotd: this one is sotbus's; it knows stdio-bridge, session-socket-path, topology relay-endpoint and comm" >&2
exit 2
"""


def write_wrappers(client: Client) -> None:
    """``bin/comm-*.sh`` and ``VERSION``, unless another product's are there; a guest keeps those that its hub wrote."""
    folder = client.folder
    guest = manager_record.role_of(folder, client.box, client.topology) == GUEST
    theirs = _other_product(folder.bin, folder.root + "/VERSION")
    if theirs:
        output.answer(f"wrappers left alone: {theirs} is another product's")
        return
    command = f"{shlex.quote(sys.executable)} -P -m sotbus comm"
    files = {
        f"{folder.bin}/comm-{name}.sh": (f'#!/bin/sh\n{MARK}\nexec {command} {name} "$@"\n', 0o755) for name in WRAPPED
    }
    files[f"{folder.root}/VERSION"] = (f"{STAMP}{sotbus.__version__}\n", 0o644)
    try:
        make_folder(folder.bin)
        for path, (text, mode) in files.items():
            if not (guest and is_there(path)):
                write_file(path, text, mode)
    except OSError as error:
        raise FolderError(f"FAILED: the wrappers in {folder.bin} cannot be written: {error.strerror}") from error
    output.answer(f"wrappers {folder.bin}/comm-{{{','.join(WRAPPED)}}}.sh")


def _other_product(folder: str, version: str) -> str:
    """The first wrapper or VERSION that is not ours, or ``""``."""
    stamp = first_line(version)
    if stamp is not None and not stamp.startswith(STAMP):
        return version
    try:
        names = sorted(os.listdir(folder))
    except OSError:
        return ""
    for name in names:
        if name.startswith("comm-") and not _is_ours(f"{folder}/{name}"):
            return f"{folder}/{name}"
    return ""


def _is_ours(path: str) -> bool:
    """Whether a file bears the mark of what :func:`write_wrappers` and :func:`write_shim` write."""
    try:
        fd = open_regular(path)
        try:
            return MARK.encode() in os.read(fd, 4096)
        finally:
            os.close(fd)
    except OSError:
        return False


def write_file(path: str, text: str, mode: int, *, replace: bool = True) -> None:
    """A small file put in place whole, by a rename, or by a link that replaces nothing.

    *Errors*: OSError; an old file is kept then.
    """
    temp = f"{path}.tmp.{os.getpid()}.{os.urandom(4).hex()}"  # other boxes have the same pids
    fd = create_file(temp)
    try:
        try:
            os.fchmod(fd, mode)
            write_whole(fd, text.encode("utf-8"))
            sync_file(fd)
        finally:
            os.close(fd)
        if replace:
            os.rename(temp, path)
        else:
            os.link(temp, path)
            os.unlink(temp)
    except BaseException:
        remove_quietly(temp)
        raise


def write_shim(environ: Mapping[str, str]) -> None:
    """``~/.local/bin/sotd``, unless there is another product's ``sotd``, or no home folder.

    *Errors*: :class:`FolderError`.
    """
    home = os.path.expanduser("~")
    if not os.path.isabs(home):
        return
    path = f"{home}/{SHIM_PATH}"
    named = (environ.get("SOTD_BIN", ""), shutil.which("sotd") or "", *(f"{home}/{path}" for path in SOTD_PATHS))
    theirs = next((one for one in named if one and os.path.lexists(one) and not _is_ours(one)), "")
    if theirs:
        also = f"; remove {path}, which is sotbus's" if _is_ours(path) else ""
        output.answer(f"sotd     left alone: {output.shown(theirs)} is another product's{also}")
        return
    sotbus_command = f"{shlex.quote(sys.executable)} -P -m sotbus"
    try:
        make_folders(os.path.dirname(path))
        write_file(path, SHIM.format(mark=MARK, sotbus=sotbus_command), 0o755)
    except OSError as error:
        raise FolderError(f"FAILED: {path} cannot be written: {error.strerror or error}") from error
    output.answer(f"sotd     {path} (for clients of sot-comm 0.6, which start it to reach this box's node)")
