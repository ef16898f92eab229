"""A stand-in for an idle Claude Code on a login host: a shell that runs the real hooks, and answers when woken."""

import shlex
import uuid

SCRIPT = r"""
unset SOT_COMM_SELF_FILE
export SOT_COMM_NAME=$1 CLAUDE_CODE_SESSION_ID=$2
hook() { echo "{\"session_id\": \"$CLAUDE_CODE_SESSION_ID\"}" | sotbus hook "$1" --harness claude; }
hook start
echo "started $SOT_COMM_NAME"
while hook wait; [ $? = 2 ]; do
    hook prompt
    while :; do
        sotbus poll >mail
        for id in $(sed -n 's/.*, id \([0-9A-Z]*\)\].*/\1/p' mail); do
            eval "$3"
            sotbus reply "$id" "answer of $SOT_COMM_NAME"
        done
        hook turn-end >decision  # a pipe's subshell would look like a nested agent
        grep '"block"' decision || break  # mail that came during the turn continues it
    done
done
echo "the watcher ended"
"""


def agent_command(handle, work=":"):
    """Return the shell command that runs an agent. Before each answer, it runs the shell command ``work``."""
    script = ["-c", SCRIPT, "claude", handle, str(uuid.uuid4()), work]
    return shlex.join(["bash", "-c", 'exec -a claude sh "$@"', "bash", *script])
