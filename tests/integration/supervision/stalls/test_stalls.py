"""The stall watch: which obstacles are reported, when, and how often."""

import errno
import os
import signal
import time
from contextlib import closing
from types import SimpleNamespace

import pytest
import trio
from support.stall_night import HOUR, MINUTE, Night

from sotbus.admin.doctor.checks.stalls import summarize
from sotbus.cli.screen.needs import pasteable_text
from sotbus.client.session.status import ObstacleKind
from sotbus.config.peers import Peer
from sotbus.errors import FilingFailed
from sotbus.machine.network import is_online
from sotbus.protocols import JobOutcome, JobStatus
from sotbus.state.store.store import MIGRATIONS, Store
from sotbus.supervision.expect.table import Expectation
from sotbus.supervision.stalls.links import LinkStalls
from sotbus.supervision.stalls.schedulers import SchedulerStalls
from sotbus.supervision.stalls.table import StallTable
from sotbus.wire.activity import Activity

PERSON = {"kind": "service", "id": "human", "attested": True, "proof": "person"}


@pytest.fixture
def unstarted(nodes, monkeypatch, mock_clock):
    made = Night(nodes, monkeypatch, mock_clock)
    for source in (LinkStalls, SchedulerStalls):
        defaults = (*source.__init__.__defaults__[:-1], lambda: made.is_online)
        monkeypatch.setattr(source.__init__, "__defaults__", defaults)
    made.is_online = True
    yield made
    made.close()


@pytest.fixture
async def night(unstarted) -> Night:
    await unstarted.start()
    return unstarted


def fail(agent, kind, *, ago_s=0):
    agent.hook(Activity.IDLE, failure=kind, failed_since=time.time() - ago_s, failed_at=time.time())


def expect(agent, to="web@u.vm"):
    agent.night.parts.state.expected.add(
        Expectation(agent.name, agent.id, "", "instance", to, "?", time.time(), 9e9, {})
    )


def move(night, agent):
    os.mkdir(folder := f"{night.client.folder.state}/sotbus-moved")
    with open(f"{folder}/{agent.id}", "w") as file:
        file.write("u.login1")


async def end_job(night, job):
    async with night.sending():
        night.parts.state.jobs.table.update([(job.id, JobStatus(job.status.id, outcome=JobOutcome.SUCCEEDED))])


def answered(agent):
    expect(agent)
    agent.night.parts.state.expected.end_answered(agent.name)
    agent.mail("it is safe", re=agent.name)


def pause(agent, reason):
    agent.hook(paused=reason, paused_at=time.time())


def suspend(agent):
    agent.process.send_signal(signal.SIGSTOP)
    os.waitpid(agent.process.pid, os.WUNTRACED)


ROWS = {
    "dialog": ("blocked", 5, lambda a: a.hook(Activity.BLOCKED)),
    "login": ("login", 5, lambda a: fail(a, "login")),
    "no attempts left": ("outage", 5, lambda a: fail(a, "outage", ago_s=12 * HOUR)),
    "limit": ("limit", 10, lambda a: fail(a, "limit")),
    "killed in a turn": ("died", 1, lambda a: (a.hook(Activity.WORKING), a.kill())),
    "killed with a job": ("died", 1, lambda a: (a.start_job(), a.kill())),
    "signal with a question": ("ended", 1, lambda a: (expect(a), a.exit(closed=False))),
    "signal in a woken turn": ("ended", 1, lambda a: (a.hook(Activity.WORKING, woken=True), a.exit(closed=False))),
    "dead with mail": ("died", 10, lambda a: (a.kill(), a.mail())),
    "suspended": ("suspended", 10, lambda a: (suspend(a), a.mail())),
    "unwakeable": ("unwakeable", 10, lambda a: a.mail()),
    "unread": ("unread", 10, lambda a: (a.facts.update(unwakeable=""), a.mail())),
    "woken again and again": ("unread", 10, lambda a: (a.facts.update(unwakeable="", woken_at=9e9), a.mail())),
    "silent": ("silent", 60, lambda a: (a.hook(Activity.WORKING), a.mail())),
    "asleep": ("asleep", 10, lambda a: (a.hook(Activity.WORKING), a.facts.update(sleeps_until=3e9), a.mail())),
    "closed with a reply": ("closed", 10, lambda a: (a.exit(closed=True), answered(a))),
    "closed with the person's mail": ("closed", 10, lambda a: (a.exit(closed=True), a.mail(origin=PERSON))),
    "paused with a reply": ("paused", 10, lambda a: (pause(a, "manual"), answered(a))),
    "budget": ("budget", 0, lambda a: pause(a, "budget")),
}


@pytest.mark.promise("stalls")
@pytest.mark.never_rerun
async def test_each_obstacle_is_reported_once_after_its_patience_and_not_after_a_restart(night, mock_clock):
    agents = {row: night.agent(f"s{number}") for number, row in enumerate(ROWS)}
    await night.wait(5 * MINUTE)
    began = time.time()
    for row, (_, _, cause_it) in ROWS.items():
        cause_it(agents[row])
    await night.wait(65 * MINUTE)
    found = {name: (cause, at - began) for name, cause, _, at in night.alerts}
    assert len(night.alerts) == len(found)
    for row, (cause, minutes, _) in ROWS.items():
        said, after_s = found.get(agents[row].name, ("nothing", 0))
        assert (said, minutes * MINUTE <= after_s <= (minutes + 2) * MINUTE) == (cause, True), (row, after_s)
    reports = night.reports()
    assert sum(fields.get("count", 1) for _, fields in reports) == len(night.stalls.open_stalls()) == len(ROWS)
    await night.start()
    assert (await night.wait(65 * MINUTE), night.reports()) == ([], reports)
    assert len(night.stalls.open_stalls()) == len(ROWS)


@pytest.mark.promise("stalls")
async def test_a_report_has_the_name_the_cause_the_time_what_waits_and_one_command(night, mock_clock):
    api = night.agent("api")
    api.start_job()
    api.hook(Activity.WORKING)
    await night.wait(MINUTE)
    api.kill()
    await night.wait(2 * MINUTE)
    [(text, fields)] = night.reports()
    node, since = night.parts.state.sessions.recipients.node, fields["since"][:16].replace("T", " ")
    assert text.splitlines() == [
        "api has died.",
        f"Since: {since} UTC.",
        "Waiting: the turn that it was in, 1 unfinished job.",
        f"On {node}: run 'sotbus spawn --resume api'.",
    ]
    assert (fields["kind"], fields["subject"], fields["notified"]) == ("stalled", api.id, False)
    check = summarize(night.stalls.open_stalls())
    assert (check.status, "api has died" in check.text, "spawn --resume api" in check.remedy) == ("ok", True, True)
    assert night.alerts[0][2].startswith("has died; waiting: the turn that it was in, 1 unfinished job")


async def test_a_death_is_reported_soon_if_its_job_has_ended_but_the_result_is_filed_late(night, mock_clock):
    api = night.agent("api")
    job = api.start_job()
    await night.wait(MINUTE)
    api.kill()
    night.parts.state.jobs.table.update([(job.id, JobStatus(job.status.id, outcome=JobOutcome.SUCCEEDED))])
    assert await night.wait(30) == []
    async with night.sending():
        pass
    assert await night.wait(2 * MINUTE) == [("api", "died")]


@pytest.mark.never_rerun
async def test_twenty_sessions_that_hit_one_limit_give_one_notification(night, mock_clock):
    agents = [night.agent(f"s{number}") for number in range(20)]
    for agent in agents:  # the last ones fail after the first have been reported
        fail(agent, "limit")
        await night.wait(MINUTE)
    await night.wait(15 * MINUTE)
    assert len({at for *_, at in night.alerts}) == 1
    assert sum(fields["count"] for _, fields in night.reports()) == 20
    assert [fields["notified"] for _, fields in night.reports()][:2] == [False, True]
    assert "the next attempt is at" in night.reports()[0][0]
    assert "'sotbus pause s0' to stop the attempts" in night.reports()[0][0]

    for agent in agents:
        agent.hook(failure="login")
    assert len(await night.wait(10 * MINUTE)) == 20  # they are no longer retried
    for agent in agents:
        agent.hook(failure="")
    await night.wait(2 * MINUTE)
    fail(agents[0], "limit")
    assert await night.wait(12 * MINUTE) == [("s0", "limit")]


@pytest.mark.parametrize("is_cleared", [False, True])
@pytest.mark.parametrize(
    "fields",
    [{"re": "old"}, {}, {"origin": PERSON}, {"origin": {}, "awaited": True}],
    ids=["reply", "plain answer", "person", "answer that was passed on"],
)
async def test_an_answer_that_no_conversation_reads_is_reported(night, mock_clock, fields, is_cleared):
    expect(old := night.agent("old"))
    await night.wait(MINUTE)
    last = night.agent("new", process=old.process) if is_cleared else old
    last.hook(follows=old.id * is_cleared)
    await night.wait(MINUTE)
    last.exit(closed=True)
    old.mail(**fields)
    assert await night.wait(20 * MINUTE) == [("old", "closed")]


@pytest.mark.parametrize("minutes", [6, 14])
async def test_mail_with_an_earlier_date_neither_delays_a_report_nor_repeats_it(night, mock_clock, minutes):
    pause(api := night.agent("api"), "manual")
    await night.wait(MINUTE)
    api.mail(origin={}, awaited=True)
    await night.wait(minutes * MINUTE)
    night.began -= HOUR
    api.mail(origin={}, awaited=True)
    await night.wait(6 * MINUTE)
    assert [alert[:2] for alert in night.alerts] == [("api", "paused")]
    await night.start()
    assert await night.wait(20 * MINUTE) == []


async def test_a_conversation_that_moved_is_reported_only_for_mail_that_does_not_follow(night, mock_clock):
    agent = night.agent("api")
    agent.start_job()
    await night.wait(MINUTE)
    agent.kill()
    move(night, agent)
    assert await night.wait(20 * MINUTE) == []
    agent.mail()
    assert await night.wait(20 * MINUTE) == [("api", "moved")]


async def test_old_mail_gets_ten_minutes_to_follow_a_conversation(night, mock_clock):
    agent = night.agent("api")
    await night.wait(MINUTE)
    agent.exit(closed=True)
    agent.mail()
    await night.wait(20 * MINUTE)
    move(night, agent)
    assert await night.wait(9 * MINUTE) == []
    assert await night.wait(3 * MINUTE) == [("api", "moved")]


async def test_a_report_that_is_due_much_later_does_not_silence_a_copy(night, mock_clock):
    pause(api := night.agent("api"), "manual")
    await end_job(night, api.start_job())
    await night.wait(6 * MINUTE)
    api.mail(origin={}, awaited=True)
    assert await night.wait(6 * MINUTE) == []
    [(_, fields)] = night.reports()
    assert (fields["copy_for_name"], fields.get("notified")) == ("api", None)


@pytest.mark.promise("stalls")
async def test_a_healthy_night_gives_no_report(night, mock_clock):
    worker, trainer, old = night.agent("worker"), night.agent("trainer"), night.agent("old")
    night.agent("idle").mail(quiet=True)
    night.agent("expired").mail(exp="2020-01-01T00:00:00Z")
    night.agent("terminal", "").mail()
    pause(paused := night.agent("paused"), "manual")
    paused.mail()
    job, inherited = trainer.start_job(), old.start_job()
    old.mail()
    await night.wait(MINUTE)
    cleared = night.agent("cleared", process=old.process)
    cleared.hook(follows=old.id)
    for hour in range(4):
        worker.hook(Activity.WORKING)
        worker.mail()
        guests = [night.agent(f"guest{hour}{number}") for number in range(4)]
        await night.wait(MINUTE)
        guests[0].start_job()
        guests[0].exit(closed=True)
        guests[0].mail()
        guests[1].hook(Activity.WORKING)
        guests[1].exit(closed=False)
        guests[2].kill()
        guests[3].hook(Activity.BLOCKED)
        await night.wait(4 * MINUTE)
        guests[3].hook(Activity.IDLE)
        await night.wait(45 * MINUTE, 50)
        worker.hook(Activity.WORKING)
        await night.wait(45 * MINUTE, 50)
        worker.hook(Activity.IDLE)
        await night.wait(MINUTE)
        worker.read()
    for agent, ended in ((trainer, job), (cleared, inherited)):
        await end_job(night, ended)
        await night.wait(MINUTE)
        agent.read()
    await night.wait(20 * MINUTE)
    assert (night.alerts, night.reports(), night.stalls.open_stalls()) == ([], [], [])
    cleared.start_job()
    cleared.kill()
    assert await night.wait(2 * MINUTE) == [("cleared", "died")]


async def test_each_dialog_is_reported_and_hedged_unless_the_agent_program_shows_it(night, mock_clock):
    api = night.agent("api")
    for activity, facts in [(Activity.BLOCKED, {}), (Activity.WORKING, {"is_busy": True, "has_dialog": True})]:
        api.hook(activity)
        api.facts = facts
        assert await night.wait(8 * MINUTE) == [("api", "blocked")]
    assert [why for _, _, why, _ in night.alerts] == [
        "opened a dialog 5 minutes ago, and still waits for you or for the call that you approved",
        "has waited at a dialog for 5 minutes",
    ]
    api.hook(Activity.BLOCKED)
    await night.wait(4.5 * MINUTE)
    api.facts["has_dialog"] = False  # answered, which no hook reports
    assert await night.wait(8 * MINUTE) == []


@pytest.mark.promise("stalls")
@pytest.mark.parametrize("jump_s", [8 * HOUR, -30 * MINUTE])
async def test_time_asleep_and_a_clock_that_jumps_do_not_count(night, mock_clock, jump_s):
    night.agent("api").hook(Activity.BLOCKED)
    await night.wait(2 * MINUTE)
    night.agent("web").hook(Activity.BLOCKED)
    night.slept_s += jump_s
    assert await night.wait(2 * MINUTE) == []
    assert sorted(await night.wait(5 * MINUTE)) == [("api", "blocked"), ("web", "blocked")]


async def test_old_mail_is_no_stall_for_a_moment_after_a_pause_has_ended(night, mock_clock):
    pause(api := night.agent("api"), "manual")
    api.mail()
    await night.wait(20 * MINUTE)
    pause(api, "")
    await night.wait(40, 10)
    api.read()
    assert await night.wait(15 * MINUTE) == []


@pytest.mark.never_rerun
async def test_the_stalls_from_before_an_upgrade_give_one_report(night, mock_clock):
    for number, row in enumerate(("dialog", "login", "killed with a job", "dead with mail", "unread")):
        ROWS[row][2](night.agent(f"s{number}"))
    night.store.commit("INSERT INTO stalls VALUES ('', 'first look', 0, '', 0, '')", ())
    night.clock.jump(HOUR)
    await night.start()
    await night.wait(3 * MINUTE)
    await night.start()
    await night.wait(20 * MINUTE)
    assert [(fields["cause"], fields["count"]) for _, fields in night.reports()] == [("backlog", 5)]


def test_a_pause_that_the_last_release_reported_stays_reported(tmp_path):
    with closing(Store(path := str(tmp_path / "state/node.db"), migrations=MIGRATIONS[:15])) as store:
        store.commit("INSERT INTO pauses VALUES ('id', 5)", ())
    with closing(Store(path)) as store:
        assert StallTable(store, None, "").saved["id", ObstacleKind.BUDGET].mark == 5


async def test_a_result_for_a_closed_session_gives_a_report_and_a_copy_but_one_alarm(night, mock_clock):
    api = night.agent("api")
    job = api.start_job()
    api.exit(closed=True)
    assert await night.wait(15 * MINUTE) == []
    await end_job(night, job)
    assert await night.wait(15 * MINUTE) == [("api", "closed")]
    assert sorted((fields["kind"], fields["notified"]) for _, fields in night.reports()) == [
        ("job", True),
        ("stalled", False),
    ]


async def test_without_an_inbox_every_stall_notifies_and_is_listed(unstarted, mock_clock):
    night = unstarted
    night.text = '[human]\ninbox = "anon"\n'  # a reserved name
    await night.start()
    night.agent("api").hook(Activity.BLOCKED)
    night.agent("web").mail()
    assert await night.wait(15 * MINUTE) == [("api", "blocked"), ("web", "unwakeable")]
    assert (night.store.read("SELECT 1 FROM notices"), len(night.stalls.open_stalls())) == ([], 2)


async def test_idle_and_ended_sessions_are_not_looked_at_again(night, mock_clock):
    night.agent("idle")
    night.agent("gone").exit(closed=True)
    await night.wait(3 * MINUTE)
    before = night.looks
    await night.wait(20 * MINUTE)
    assert night.looks == before


def break_links(night, hint="", cause=""):
    peers = [{"name": peer.name, "why": "it is secret", "hint": hint, "cause": cause} for peer in night.peers]
    night.links.deliveries = {"fake": SimpleNamespace(statistics=lambda: {"transport": {"peers": peers}})}


@pytest.mark.promise("stalls")
@pytest.mark.never_rerun
async def test_a_link_that_needs_a_login_is_reported_once_something_waits_on_it(night, mock_clock):
    night.peers = [Peer("u", "gpu", allow=("send",), view=False)]
    night.text = '[human]\ninbox = "human@gpu"\n'
    await night.start()
    break_links(night, "run 'kinit'")
    pause(api := night.agent("api"), "budget")  # its report waits on the link, and causes no other
    assert await night.wait(5 * MINUTE) == [("api", "budget")]
    expect(api, "web@u.gpu")
    assert await night.wait(2 * MINUTE) == [("the link to u.gpu", "link-login")]
    assert "secret" not in night.alerts[-1][2]
    assert all(words in night.reports()[-1][0] for words in ("it is secret", "1 awaited reply", "run 'kinit'"))
    await night.start()
    await night.wait(2 * MINUTE)
    break_links(night, "run 'kinit'")
    assert await night.wait(5 * MINUTE) == []
    night.links.up["u.gpu"] = {"fake": 0.0}
    await night.wait(MINUTE)
    night.links.up.clear()
    assert await night.wait(2 * MINUTE) == [("the link to u.gpu", "link-login")]


@pytest.mark.promise("stalls")
async def test_links_and_schedulers_that_are_down_are_reported_after_an_hour_online(night, mock_clock):
    night.peers = [Peer("u", "gpu", allow=("send",)), Peer("u", "laptop", allow=("send",), view=False)]
    night.peers.append(Peer("u", "unused", allow=("send",)))

    async def start():
        await night.start()
        night.parts.bus.held.restore([(node, node, f"a@{node}", 2, 9, time.time()) for node in ("u.gpu", "u.laptop")])

    await start()
    night.agent("api").start_job("slurm")
    night.is_online = False
    assert await night.wait(62 * MINUTE, 50) == []
    night.is_online = True
    assert await night.wait(58 * MINUTE, 50) == []
    assert await night.wait(4 * MINUTE) == [("the link to u.gpu", "link-down"), ("slurm", "scheduler-down")]
    assert "Waiting: 2 held messages." in night.reports()[0][0]
    await start()
    assert await night.wait(62 * MINUTE, 50) == []


async def test_a_host_of_the_pool_is_outside_the_view_but_does_not_roam(night, mock_clock):
    night.peers = [Peer("u", host, allow=("send",), same_user=True, view=False) for host in ("login1", "laptop")]
    night.peers.append(colleague("login1"))
    await night.start()
    (cards := night.nodes.config / "sotbus/pool").mkdir()
    (cards / "login1.toml").touch()
    night.links.awaits_peers = True
    hold_mail(night)
    assert await night.wait(62 * MINUTE, 50) == [("the link to u.login1", "link-down")]


def hold_mail(night):
    night.parts.bus.held.restore([(peer.name, peer.name, f"a@{peer.name}", 1, 9, time.time()) for peer in night.peers])


def colleague(host, **keys):
    return Peer("bob", host, allow=("send",), view=False, **keys)


async def test_a_colleagues_hub_is_reported_once_with_whom_to_ask(night, mock_clock):
    night.peers = [colleague("fs", address="tcp://fs:7711")]
    await night.start()
    break_links(night, cause="refused")
    assert await night.wait(2 * HOUR, 50) == []
    hold_mail(night)
    assert await night.wait(58 * MINUTE, 50) == []
    assert await night.wait(2 * HOUR, 50) == [("the link to bob.fs", "link-down")]
    [(text, _)] = night.reports()
    assert "ask bob" in text
    notice = SimpleNamespace(from_="sotbus@u.hub", text=text)
    assert "'sotbus on bob.fs node restart'" in pasteable_text(notice, "human@u.desk")


async def test_a_roaming_box_does_not_report_its_hub(night, mock_clock):
    night.peers = [Peer("u", "gpu", role="hub", address="tcp://gpu:7710", allow=("send",), same_user=True, view=False)]
    await night.start()
    break_links(night, cause="unreachable")
    hold_mail(night)
    assert await night.wait(2 * HOUR, 50) == []


@pytest.mark.parametrize("cause", ["key-refused", "wrong-key"])
async def test_a_refused_key_is_reported_like_a_login_once_mail_waits(night, mock_clock, cause):
    night.peers = [colleague("fs", address="tcp://fs:7711")]
    await night.start()
    break_links(night, cause=cause)
    assert await night.wait(2 * HOUR, 50) == []  # as when an invitation has not been accepted yet
    hold_mail(night)
    assert await night.wait(2 * MINUTE) == [("the link to bob.fs", "link-login")]
    assert await night.wait(2 * HOUR, 50) == []


@pytest.mark.slow
@pytest.mark.parametrize("side", ["hub", "laptop"])
async def test_a_week_in_which_a_colleagues_laptop_sleeps_each_night_gives_no_report(night, mock_clock, side):
    """The laptop has invited with --no-listen. Mail waits at both ends, on all seven nights."""
    night.peers = [peer] = [colleague("laptop") if side == "hub" else colleague("fs", address="tcp://fs:7711")]
    await night.start()
    for _ in range(7):
        night.links.up[peer.name] = {"fake": 0.0}
        night.parts.bus.held.queues.clear()
        await night.wait(10 * HOUR, 50)
        night.links.up.clear()
        hold_mail(night)
        await night.wait(MINUTE)
        if side == "hub":
            await night.wait(14 * HOUR, 50)
        else:
            night.slept_s += 14 * HOUR
        await night.wait(2 * MINUTE)
    assert (night.alerts, night.reports()) == ([], [])


async def test_a_death_is_reported_before_the_parent_collects_the_process(night, mock_clock):
    (api := night.agent("api")).start_job()
    await night.wait(MINUTE)
    api.process.kill()
    os.waitid(os.P_PID, api.process.pid, os.WEXITED | os.WNOWAIT)
    assert await night.wait(2 * MINUTE) == [("api", "died")]


@pytest.mark.promise("stalls")
async def test_a_node_that_cannot_write_notifies_at_once_and_files_its_reports_later(night, mock_clock, monkeypatch):
    api, failed = night.agent("api"), night.parts.bus.pipeline.on_failed
    new = SimpleNamespace(to="api", has_failed=True, sender=SimpleNamespace(label=""))
    [disk] = [call for call in failed if "Disk" in call.__qualname__]
    disk(new, FilingFailed("the inbox is locked"))
    assert await night.wait(MINUTE) == []

    def full(_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", full)
        night.store._writer.execute("PRAGMA query_only = 1")
        api.hook(Activity.BLOCKED)
        disk(new, FilingFailed("the append failed"))
        assert await night.wait(30) == [("the node", "cannot-write")]
        assert night.alerts[-1][2] == "cannot write (No space left on device), so mail is refused"
        assert await night.wait(7 * MINUTE) == [("api", "blocked")]
    assert (await night.wait(MINUTE), len(night.stalls.open_stalls())) == ([], 2)  # the store still fails
    night.store._writer.execute("PRAGMA query_only = 0")
    assert await night.wait(MINUTE) == []
    assert [stall.cause for stall in night.stalls.open_stalls()] == ["blocked"]
    assert [fields["cause"] for _, fields in night.reports()] == ["blocked"]


@pytest.mark.parametrize(
    ("routes", "expected"),
    [
        ([], False),
        ([("docker0", "0000FFFF")], False),
        ([("docker0", "00000000")], True),
        ([("eth0", "00FFFFFF")], True),
    ],
)
def test_a_box_is_offline_if_only_its_own_bridges_have_routes(tmp_path, routes, expected):
    (tmp_path / "net").mkdir()
    (tmp_path / "docker0" / "bridge").mkdir(parents=True)
    rows = [("Iface", "Mask"), *routes]
    (tmp_path / "net/route").write_text("".join(f"{name} 0 0 1 0 0 0 {mask} 0 0 0\n" for name, mask in rows))
    assert is_online(str(tmp_path), str(tmp_path)) is expected


async def test_a_job_result_that_an_unwakeable_agent_does_not_read_is_copied_without_a_second_alarm(night, mock_clock):
    await end_job(night, night.agent("api").start_job())
    assert len(await night.wait(20 * MINUTE)) == 1
    assert ["copy_for" in fields for _, fields in night.reports()] == [False, True]


async def remedies(night):
    needs = await night.needs()
    return [need.command or need.advice for need in needs if need.kind != "mail"]


async def test_a_stall_needs_the_person_from_its_report_until_the_hook_that_ends_it(night, mock_clock):
    dead, refused, asking = (night.agent(name) for name in ("dead", "refused", "asking"))
    dead.hook(Activity.WORKING)
    dead.kill()
    fail(refused, "login")
    asking.hook(Activity.BLOCKED)
    assert await remedies(night) == []
    await night.wait(8 * MINUTE)
    node, resume = night.parts.state.sessions.recipients.node, f"sotbus spawn --resume {dead.id}"
    expected = {resume, f"sotbus human send {refused.id}@{node} 'go on'", "answer it in its own terminal"}
    assert set(await remedies(night)) == expected
    await night.start()
    assert set(await remedies(night)) == expected
    refused.hook(Activity.IDLE, failure="")
    asking.hook(Activity.IDLE)
    await night.wait(2, step_s=2)
    assert await remedies(night) == [resume]


async def test_a_row_offers_no_command_that_another_obstacle_would_defeat(night, mock_clock):
    stopped = night.agent("stopped")
    pause(stopped, "budget")
    suspend(stopped)
    at_menu = night.agent("menu")
    fail(at_menu, "limit")
    at_menu.facts.update(has_dialog=True, is_busy=True)
    await night.wait(8 * MINUTE)
    assert set(await remedies(night)) == {"run 'fg' in its terminal", "answer the menu in its own terminal"}


@pytest.mark.parametrize("outcome", JobOutcome)
async def test_a_job_needs_the_person_while_it_is_stuck_or_its_failure_is_unread(night, outcome):
    agent, table = night.agent("api"), night.parts.state.jobs.table
    job = agent.start_job()
    table.update([(job.id, JobStatus(job.status.id, stuck="PartitionTimeLimit"))])
    assert await remedies(night) == ["sotbus jobs cancel 1"]
    async with night.sending():
        table.update([(job.id, JobStatus(job.status.id, outcome=outcome))])
    assert await remedies(night) == ["sotbus jobs"] * (outcome in (JobOutcome.FAILED, JobOutcome.UNKNOWN))
    agent.read()
    assert await remedies(night) == []


async def test_a_failed_sweep_is_counted_and_leaves_the_list_after_a_week(night):
    agent, table = night.agent("api"), night.parts.state.jobs.table
    for _ in range(20):
        table.update([(agent.start_job().id, JobStatus("", outcome=JobOutcome.FAILED))])
    needs = await night.parts.handlers.overview.needs.here(trio.current_time() + 5)
    assert [need.text for need in needs[5:]] == ["15 more failed jobs"]
    night.slept_s += 8 * 24 * HOUR
    assert await remedies(night) == []


async def test_a_report_tells_a_label_apart_from_the_persons_name(night, mock_clock):
    agent = night.agent("human")
    agent.hook(Activity.WORKING)
    await night.wait(MINUTE)
    agent.kill()
    await night.wait(3 * MINUTE)
    assert [fields["name"] for _, fields in night.reports()] == [f"human ({agent.id[:8]})"]
