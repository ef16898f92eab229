"""The commands in a notice or a need, as the person is shown them."""

import pytest

from sotbus.bus.jobs.source import id_prefix
from sotbus.cli import caller
from sotbus.cli.screen.needs import listing, pasteable_text, summary
from sotbus.client.session import budget
from sotbus.client.session.status import OBSTACLES
from sotbus.supervision.jobs.wording import left_running
from sotbus.supervision.remedies import dismissal, job_remedy
from sotbus.wire.needs import JobCause
from sotbus.wire.results import MessageData, Need, Overview

TEXT = "run '{0} spawn --resume train', or cancel: {0} jobs cancel 7. sotbus jobs are tracked"


@pytest.mark.parametrize(
    ("sender", "called_as", "prefix"),
    [
        ("sotbus@ann.gpu", "", "sotbus on ann.gpu"),
        ("sotbus@ann.vm", "", "sotbus"),
        ("sotbus@ann.vm", "vm", "sotbus on vm"),
        ("sotbus@$(id)", "", "sotbus on BOX"),
        ("train@ann.gpu", "", "sotbus"),
    ],
)
def test_commands_run_on_the_box_that_sent_the_notice(monkeypatch, sender, called_as, prefix):
    monkeypatch.setattr(caller, "called_as", called_as)
    message = MessageData({"from": sender, "text": TEXT.format("sotbus")})
    assert pasteable_text(message, "human@ann.vm") == TEXT.format(prefix)


def from_peer(text):
    return pasteable_text(MessageData({"from": "sotbus@ann.gpu", "text": text}), "human@ann.vm")


@pytest.mark.parametrize(
    "text",
    [
        *sorted({each.remedy.replace("{name}", "a-1.b") for each in OBSTACLES.values() if "'sotbus " in each.remedy}),
        budget.how_to_resume("train"),
        left_running([(12, "sleep")], 1) + "; it left 1 batch job unfinished",
        "or cancel: sotbus jobs cancel 7 8\nLog: none",
        "To be told again: sotbus track --expect DURATION 7",
        "to get one: sotbus track slurm:4711_2@hpc",
        "run 'sotbus doctor --all', 'sotbus jobs --json' or 'sotbus node restart'; 'sotbus peers' shows the link",
    ],
)
def test_each_remedy_is_pointed_at_its_box(text):
    assert from_peer(text) == text.replace("sotbus ", "sotbus on ann.gpu ") != text


@pytest.mark.parametrize("frame", ["run 'sotbus {}'.", "or cancel: sotbus {}"])
@pytest.mark.parametrize(
    "words",
    [
        "jobs cancel 7; id",
        "jobs cancel 7 && id",
        "jobs cancel --all",
        "spawn --resume $(id)",
        "spawn --resume train.`id`",
        "spawn --resume train -- sh",
        "pause --all",
        "doctor > file",
        "node stop",
    ],
)
def test_no_command_is_built_from_other_words(frame, words):
    assert from_peer(frame.format(words)) == frame.format(words)


@pytest.mark.parametrize(
    ("fields", "command"),
    [
        ({"kind": "stall", "dismiss_by": ["api", "web"]}, "sotbus on gpu human dismiss api web"),
        ({"kind": "stall", "dismiss_by": ["api", "$(id)"]}, ""),
        ({"kind": "stall", "dismiss_by": ["--json"]}, ""),
        ({"kind": "stall", "cause": "died", "target": "api", "dismiss": "id"}, ""),
        ({"kind": "job", "dismiss_by": ["7; id"]}, ""),
        ({"kind": "job", "cause": JobCause.FAILED, "dismiss_by": ["7", "8"]}, "sotbus jobs forget gpu:7 gpu:8"),
        ({"kind": "job", "cause": JobCause.FAILED, "target": "7", "dismiss_by": []}, ""),
    ],
)
def test_a_dismissal_is_built_only_from_plain_words(fields, command):
    assert dismissal(Need(fields), "gpu", "gpu:") == command


@pytest.mark.parametrize(
    ("fields", "box", "command"),
    [
        ({"cause": JobCause.FAILED, "target": "7", "has_log": True}, "gpu", "sotbus jobs log gpu:7"),
        ({"cause": JobCause.FAILED, "target": "7"}, "gpu", "sotbus jobs --node gpu"),
        ({"cause": JobCause.STUCK, "target": "7"}, "gpu", "sotbus jobs cancel gpu:7"),
        ({"cause": JobCause.STUCK, "target": "7; id"}, "gpu", "sotbus jobs --node gpu"),
        *(
            ({"cause": JobCause.STUCK, "target": "7"}, box, "sotbus jobs cancel ann.x:7")
            for box in ("slurm", "pid", "pbs")
        ),
    ],
)
def test_a_jobs_command_has_an_id_that_means_that_job(fields, box, command):
    assert job_remedy(Need(fields), id_prefix(box, "ann.x", ["pbs"]))[1] == command


def test_each_command_has_its_own_line_and_the_screen_shows_whole_entries():
    need = Need(kind="stall", text="died", command="sotbus spawn --resume api", dismiss="sotbus human dismiss api")
    assert [line.strip() for line in listing([need], 30)[1:]] == [need.command, need.dismiss]
    assert [len(summary(Overview(needs=[need] * 3, boxes=1), room)) for room in (3, 4, 6, 7)] == [1, 4, 4, 7]
