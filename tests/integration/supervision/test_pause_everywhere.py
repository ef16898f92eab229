"""``sotbus pause`` and ``resume`` on all of the user's boxes."""

import json
import signal
from types import SimpleNamespace

import pytest
from support.agent_world import Claude, conversation
from support.federation import NFS4, TALK, Member
from support.world import until


def run(site, *words):
    done = site.command(*words)
    return done.returncode, done.stdout.splitlines(), done.stderr


def list_rows(site):
    return json.loads(site.command("top", "--json").stdout)["sessions"]


def paused(*sites):
    """Return the paused sessions, as each one's own box reports them."""
    rows = [row for site in sites for row in list_rows(site)]
    return sorted(row["handle"] for row in rows if row.get("local") and row.get("paused"))


def withhold(site, hub):
    site.trust(hub, role="hub", allow=(*TALK, "relayed"), same_user=True, default_route=True)


@pytest.fixture
def lab(federation):
    desk, gpu, laptop = map(federation.site, ("ann.desk", "ann.gpu", "ann.laptop"))
    federation.star(desk, gpu, laptop)
    gpu.plugins.append("claude")
    federation.start()
    for site, name in ((desk, "web"), (gpu, "trainer"), (laptop, "notes")):
        site.agent(name)
    return desk, gpu, laptop


def test_a_name_is_found_on_any_box(lab):
    desk, gpu, laptop = lab
    forms = [["trainer"], ["@trainer"], ["trainer@gpu"], [gpu.agents[0].address], ["trainer", "--node", "gpu"]]
    for words in forms:
        assert run(laptop, "pause", *words) == (0, ["paused trainer@gpu"], "")
        assert paused(gpu) == ["trainer"]
        assert run(laptop, "resume", *words) == (0, ["resumed trainer@gpu"], "")
        assert paused(gpu) == []
    assert run(laptop, "pause", "notes") == (0, ["paused notes"], "")

    laptop.agent("web")
    for words, expected, said in [
        (["web"], 1, "use one of"),
        (["trainr"], 1, "did you mean trainer@gpu"),
        (["trainer", "--node", "desk"], 1, "trainer"),
        (["trainer@gpu", "--node", "desk"], 2, "omit --node"),
        (["--all", "--node", "gup"], 1, "none of your boxes"),
    ]:
        status, _, errors = run(laptop, "pause", *words)
        assert (status, said in errors) == (expected, True), errors
    assert paused(desk, gpu, laptop) == ["notes"]


def test_all_covers_every_box_unless_one_is_named(lab):
    laptop = lab[2]
    assert run(laptop, "pause", "--all") == (0, ["paused notes", "paused web@desk", "paused trainer@gpu"], "")
    assert paused(*lab) == ["notes", "trainer", "web"]
    assert run(laptop, "resume", "--all", "--node", "desk") == (0, ["resumed web@desk"], "")
    assert paused(*lab) == ["notes", "trainer"]
    assert run(laptop, "on", "laptop", "resume", "--all") == (0, ["resumed notes"], "")
    assert paused(*lab) == ["trainer"]


def test_a_box_that_withholds_the_right_fails_the_pause_until_the_remedy_is_run(lab):
    desk, gpu, laptop = lab
    withhold(gpu, desk)
    status, _, errors = run(laptop, "pause", "--all")
    assert (status, paused(*lab)) == (1, ["notes", "web"])
    assert "not paused: gpu" in errors
    assert run(laptop, "pause", "trainer")[0] == 1
    status, _, errors = run(laptop, "resume", "--all")
    assert (status, paused(*lab)) == (1, [])
    assert "not resumed: gpu" in errors
    assert run(laptop, "resume", "--all", "--node", "gpu")[0] == 1

    remedy = errors.partition("'sotbus on gpu ")[2].partition("'")[0]
    assert run(gpu, *remedy.split())[0] == 0
    assert run(laptop, "pause", "--all")[0] == 0
    assert paused(gpu) == ["trainer"]


def test_a_box_that_is_down_does_not_keep_the_others_running(lab):
    desk, gpu, _ = lab
    labelled = desk.agent(label="review")
    gpu.process.end()
    desk.until_links(gpu.name, up=False)
    assert run(desk, "pause", labelled.id)[0] == 0
    status, lines, errors = run(desk, "pause", "--all")
    assert (status, "gpu is unreachable" in errors) == (1, True)
    assert {"paused web", "paused notes@laptop"} <= set(lines)


@pytest.mark.slow
@pytest.mark.real_timeouts
def test_a_frozen_spoke_is_blamed_and_not_the_hub_that_waits_for_it(lab):
    _, gpu, laptop = lab
    gpu.process.tell(signal.SIGSTOP)
    try:
        status, lines, errors = run(laptop, "pause", "--all")
    finally:
        gpu.process.tell(signal.SIGCONT)
    assert (status, lines) == (1, ["paused notes", "paused web@desk"])
    assert "gpu is unreachable" in errors
    assert "outcome is unknown" in errors
    assert "unlink ann.desk" not in errors


def test_top_offers_the_short_form_only_where_it_works(lab):
    desk, gpu, laptop = lab
    gpu.agents.append(Member(gpu, "claude", "eval"))
    agent = Claude(SimpleNamespace(nodes=gpu), gpu.agents[-1], conversation(1))
    agent.start()
    run(gpu, "pause", agent.conversation)

    def hint():
        return next(row["hint"] for row in list_rows(laptop) if row.get("id") == agent.conversation)

    until(lambda: hint() == f"sotbus resume {agent.conversation}@gpu")
    desk.trust(laptop, role="linked", allow=(*TALK, "forward"), same_user=True)
    assert hint() == f"sotbus on gpu resume {agent.conversation}"


def test_a_handle_of_a_shared_home_is_paused_once_and_on_its_own_host(federation):
    fs, ws, laptop = map(federation.site, ("ann.fs", "ann.ws", "ann.laptop"))
    federation.star(fs, ws, role="guest")
    fs.more_config = ""
    federation.star(fs, laptop)
    federation.share_folder(fs, {ws: NFS4})
    federation.start()
    fs.agent("web")
    ws.agent("trainer")
    for site, name in ((fs, "trainer"), (laptop, "trainer"), (laptop, "trainer@fs")):
        assert run(site, "pause", name) == (0, ["paused trainer@ws"], "")
    assert run(ws, "pause", "--all") == (0, ["paused trainer", "paused web@fs"], "")

    fs.trust(ws, role="guest", allow=(*TALK, "forward"), same_user=True)
    assert run(ws, "resume", "trainer") == (0, ["resumed trainer"], "")
