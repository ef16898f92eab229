#!/bin/sh
# Usage: make_venv.sh FOLDER [PYTHON]
# Create a virtual environment with the given Python, or with the first usable one.
folder=$1
shift

# Debian's Python lacks ensurepip without python3-venv, and a shim of pyenv may stand for no Python at all.
is_usable() {
    "$@" -c 'import sys, ensurepip; sys.exit(sys.version_info < (3, 11))' >/dev/null 2>&1
}

find_python() {
    for name in python3.11 python3 python3.12 python3.13 python3.14 python3.15; do
        if is_usable "$name"; then
            echo "$name"
            return
        fi
    done
    uv python find --system --no-project '>=3.11' 2>/dev/null
}

if [ $# -eq 0 ]; then
    problem="found none"
    set -- "$(find_python)"
else
    problem="'$*' is not one"
fi

if ! is_usable "$@"; then
    echo "sotbus needs Python 3.11 or newer with its venv module, but $problem." >&2
    echo "Install one with 'uv python install' or your package manager (on Debian, also python3-venv)," >&2
    echo "or choose one with: make PYTHON=/path/to/python3" >&2
    exit 1
fi
exec "$@" -m venv "$folder"
