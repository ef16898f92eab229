#!/usr/bin/env bash
# A shell client of sot-comm 0.6, as far as it dials: it opens no socket itself.
# It knows one command, sotd, and sot-comm's wire; jq makes the frames.
#
#   foreign_dial.sh send FROM TO TEXT    one line: filed, FAILED: REASON, or nothing came
#   foreign_dial.sh relay                the hub's endpoint
#
# SOTD_BIN names the command where it is not in the PATH.
set -uo pipefail

sotd() { "${SOTD_BIN:-$HOME/.local/bin/sotd}" "$@"; }

hello() { # ROLE NAME
  jq -cn --arg role "$1" --arg name "$2" --arg uid "uid:$(id -u)" \
    '{v: 1, id: 0, kind: "req", op: "hello", payload: {client_id: "sot-comm", last_seen_revision: 0, protocol: 3,
      app_version: "comm", host: "other", os_user: $uid, role: $role, name: $name}}'
}

# The bridge closes the connection when its input ends, so the input stays open until the answer has come.
send() { # FROM TO TEXT
  local path line
  path=$(sotd session-socket-path sot | head -n1)
  [[ -S $path ]] || { echo "no socket at $path"; return 1; }
  sotd stdio-bridge --endpoint "unix:$path" </dev/null || { echo "nobody listens at $path"; return 1; }
  coproc BRIDGE { sotd stdio-bridge --endpoint "unix:$path"; }
  {
    hello cli "$1"
    jq -cn --arg from "$1" --arg to "$2" --arg text "$3" \
      '{v: 1, id: 1, kind: "req", op: "comm.file", payload: {from: $from, to: $to, text: $text, broadcast: false}}'
  } >&"${BRIDGE[1]}"
  while IFS= read -rt 10 line <&"${BRIDGE[0]}"; do
    [[ $line == *'"op":"comm.file"'* ]] || continue # by the op's compact bytes, never by the id
    jq -r '.payload | if .error then "FAILED: \(.error)" elif .ok then "filed" else "what?" end' <<<"$line"
    return
  done
  echo "nothing came"
}

case ${1-} in
send) "$@" ;;
relay) sotd topology relay-endpoint ;;
*) exit 2 ;;
esac
