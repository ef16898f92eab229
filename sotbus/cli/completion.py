"""``sotbus completion``: print a shell completion script, which the shtab library generates from the parsers.

The script runs ``sotbus completion handles`` to complete handles. Other programs can write to the registry, so that
command prints only valid handles. Those contain no character that a shell would evaluate.
"""

from __future__ import annotations

import os
import re
from argparse import Namespace

from sotbus.cli import commands, output
from sotbus.cli.context import open_client
from sotbus.cli.parser import Parser
from sotbus.config.document_cache import DocumentCache
from sotbus.config.loader import cache_folder
from sotbus.folder.registry.handles import is_handle
from sotbus.package import __version__

HANDLES = "sotbus completion handles 2>/dev/null | sed 's/^/@/'"

HANDLE_FUNCTIONS = {
    "bash": f'_sotbus_handles() {{ compgen -W "$({HANDLES})" -- "$1"; }}',
    "zsh": f"_sotbus_handles() {{ compadd -- $({HANDLES}) }}",
    "fish": f"function _sotbus_handles; {HANDLES}; end",
}

BASH_WORDS = """
# bash splits '@name' and '--option=value' into several words, which shtab would count as arguments.
_sotbus() {
  local word last="" words=()
  for word in "${COMP_WORDS[@]:0:COMP_CWORD+1}"; do
    if [[ $last == [@=] ]]; then words[${#words[@]}-1]+=$word; else words+=("${word#=}"); fi
    last=$word
  done
  local COMP_WORDS=("${words[@]}") COMP_CWORD=$((${#words[@]} - 1))
  _shtab_sotbus
}
complete -F _sotbus sotbus"""


def declare_completion(parser: Parser) -> None:
    parser.describe(
        "Print a completion script for a shell.",
        '  eval "$(sotbus completion bash)"        in ~/.bashrc\n'
        '  eval "$(sotbus completion zsh)"         in ~/.zshrc\n'
        "  sotbus completion fish | source         in ~/.config/fish/config.fish",
    )
    parser.add("shell", "your shell; 'handles' is for the scripts' own use", choices=("bash", "zsh", "fish", "handles"))


def run_completion(given: Namespace) -> int:
    if given.shell == "handles":
        for handle in filter(is_handle, open_client().registry.agents()):
            output.out(handle)
    else:
        output.out(_cached_script(given.shell))
    return 0


def _cached_script(shell: str) -> str:
    """Return the completion script, from the cache if possible.

    Every new shell asks for it, and generating it imports the module of every command.
    """
    cache = DocumentCache(cache_folder(os.environ), f"completion.{shell}")
    with os.scandir(os.path.dirname(__file__)) as files:
        changed_at = max(file.stat().st_ctime for file in files if file.name.endswith(".py"))
    installation = repr([__version__, changed_at])
    if lines := (cache.read(installation) or {}).get("lines"):
        return "\n".join(lines)
    text = _script(shell)
    cache.write(installation, {"lines": text.split("\n")})
    return text


def _script(shell: str) -> str:
    import shtab

    functions = {"handle": "(_sotbus_handles)" if shell == "fish" else "_sotbus_handles"}
    root = commands.whole_tree(brief=True)[0]
    text = shtab.complete(root, shell, preamble=HANDLE_FUNCTIONS[shell], choice_functions=functions)
    if shell == "zsh":
        text = re.sub(r'(?m)^(  "--[\w-]+)(\[.*\]:)', r"\1=\2", text)  # accept --option=value
        return text.replace("[-1] == eval", "[-1] != loadautofunc")  # allow 'source' as well as 'eval'
    if shell == "fish":
        return text.replace(f'-xka "{shtab.FILE["fish"]}"', "-rF")  # complete a file after --option= too
    return text + BASH_WORDS
