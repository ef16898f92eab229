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

JOBS = (
    "For a long command or sbatch, use sotbus run -- COMMAND and end your turn: a message wakes you with the result. "
    "In a sandbox, ask for approval to run that one command outside it."
)
"""The instructions for jobs, which follow the instructions for mail in every harness. No tool starts a job."""
