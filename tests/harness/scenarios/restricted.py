"""An agent whose shell is sandboxed or denied is told to use the tools, and gets its mail with them."""

from harness.agents import Claude, Codex
from harness.scenario import scenario

ID = "01KD0000000000000000000000"

COMMANDS = (
    *("poll", "recipients", f"ack {ID}", "status working", "doctor"),
    *("send person hi", "send @person hi", "ask person hi", f"reply {ID} hi"),
)

MISLEADING = ("Not joined", "not running", "node restart", "remount")


def check_commands(agent):
    agent.begin_turn()
    agent.box.sotbus("send", "--quiet", agent.address, "for the tool")
    for command in COMMANDS:
        said = agent.call_approved({"run": f"sotbus {command}"})
        assert "use the sotbus tools" in said, said
        assert not any(text in said for text in MISLEADING), said
    assert "for the tool" in agent.tool("inbox")
    agent.end_turn()


def check_greeting(agent):
    assert "use the sotbus tools" in agent.request.everything.lower()


@scenario(Claude, Codex)
def sandbox(box, kind):
    box.home.set_claude(sandbox={"enabled": True})
    agent = box.start(kind)
    agent.check_reply(with_tools=True)
    check_greeting(agent)
    check_commands(agent)
    diagnosis = box.diagnosis("agents")
    assert diagnosis["status"] == "ok"
    assert "enables its sandbox" in diagnosis["text"]


@scenario()
def sandbox_with_sockets_and_comm_folder(box):
    """The commands still cannot see their agent."""
    loose = {"network": {"allowAllUnixSockets": True}, "filesystem": {"allowWrite": ["~/.sot-comm"]}}
    box.home.set_claude(sandbox={"enabled": True, **loose})
    agent = box.start(Claude)
    agent.begin_turn()
    assert "use the sotbus tools" in agent.call_approved({"run": "sotbus poll"})
    assert "use the sotbus tools" in agent.call_approved({"run": f"sotbus ack {ID}"})


@scenario()
def bash_denied(box):
    box.home.set_claude(permissions={"deny": ["Bash"]})
    agent = box.start(Claude)
    agent.expect_server()
    agent.check_reply(with_tools=True)
    assert not agent.request.offers("Bash")
    check_greeting(agent)
    assert "denies Bash" in box.diagnosis("agents")["text"]
