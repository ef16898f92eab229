"""Default instructions to agents about sotbus's commands and MCP tools. An agent's plugin may replace them.

Each text names both the command and the tool, because a hook cannot tell whether its agent's shell is sandboxed or
denied.
"""

READ_MAIL = "run sotbus poll (in a sandbox or without a shell, use the sotbus tool 'inbox')"
"""The phrase that asks an agent to read its mail.

It is used to wake an idle agent, to notify a working one, and to keep an agent from ending its turn.
"""

TOOLS = "'send', 'ask', 'inbox' to read your mail, 'reply', and 'list' for addresses"

USAGE = (
    "Write with: sotbus send NAME@NODE 'TEXT'. Wait for an answer with: sotbus ask --wait 90s NAME@NODE 'TEXT'. "
    "Read your mail with sotbus poll, and answer with: sotbus reply ID 'TEXT'. sotbus recipients lists addresses. "
    f"In a sandbox or without a shell, use the sotbus tools instead: {TOOLS}."
)
"""The instructions for reading and sending mail that an agent is shown when its session starts."""

_RUN = "For a long command or sbatch, use sotbus run -- COMMAND"
_APPROVAL = "In a sandbox, ask for approval to run that one command outside it."

JOBS = f"{_RUN} and end your turn: a message wakes you with the result. {_APPROVAL}"
"""The instructions for jobs, which follow the instructions for mail. No tool starts a job."""

JOBS_WITHOUT_WAKE = f"{_RUN}, which says whether a message will wake you with the result. {_APPROVAL}"
"""The same for a session that may never be woken. opencode, for example, joins before a terminal shows it."""
