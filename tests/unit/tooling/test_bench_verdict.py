"""The verdict of ``make bench``, from given figures."""

import pytest

from benchmarks.__main__ import run
from benchmarks.checkout import BenchmarkError
from benchmarks.figure import Figure

COST = Figure("cost", 0, "x", 1.5, is_upper=True, is_target=True)
RATE = Figure("rate", 0, "x", 4, is_upper=False, is_target=False)
WRONG = BenchmarkError("a message was lost")


class Side:
    """A checkout whose runs give these values, or raise them. It fails the test if it is run more often."""

    def __init__(self, figure, values):
        self.figure, self.values = figure, list(values)

    def measure(self, name, **options):
        if isinstance(value := self.values.pop(0), Exception):
            raise value
        return [] if value is None else [self.figure._replace(value=value)]


@pytest.mark.parametrize(
    ("figure", "ours", "release", "status", "shown"),
    [
        pytest.param(COST, [1.5], [], 0, "all limits met", id="met"),
        pytest.param(COST, [2.0], [2.0], 0, "this tree 2.00 x, the release 2.00 x", id="slow machine"),
        pytest.param(COST, [2.3] * 3, [2.0] * 3, 0, "15 % worse: no regression", id="at the tolerance"),
        pytest.param(COST, [2.32] * 5, [2.0] * 5, 1, "16 % worse: REGRESSION", id="slower"),
        pytest.param(COST, [2.2, 2.6, 2.6, 2.6, 2.6], [2.0] * 5, 1, "30 % worse", id="slower, one lucky run"),
        pytest.param(COST, [9.0, 2.0, 2.1], [2.0, 1.0, 2.0], 0, "5 % worse: no regression", id="noise"),
        pytest.param(COST, [9, 9, 2, 2, 2], [2] * 5, 0, "no regression", id="long noise"),
        pytest.param(COST, [9.0, 1.4, 1.4], [1.0] * 3, 0, "within the limit", id="the median meets the limit"),
        pytest.param(COST, [2.0] * 5, [0.0] * 5, 1, "REGRESSION", id="a difference that was zero"),
        pytest.param(COST, [2.0] * 5, [-0.1] * 5, 1, "REGRESSION", id="a difference that was negative"),
        pytest.param(RATE, [3.0], [2.0], 0, "50 % better", id="higher rate"),
        pytest.param(RATE, [2.0] * 5, [3.0] * 5, 1, "33 % worse: REGRESSION", id="lower rate"),
        pytest.param(COST, [WRONG], [], 1, "failed: a.b", id="wrong result"),
        pytest.param(COST, [3.0, WRONG], [2.0], 1, "failed: a.b", id="wrong result in a later run"),
        pytest.param(COST, [2.0] * 5, [WRONG], 1, "release cannot run this benchmark: a message", id="release fails"),
        pytest.param(COST, [2.0] * 5, [None], 1, "no such figure: FAILED", id="release lacks the figure"),
        pytest.param(COST, [2, 1.4, 2, 1.4, 2], [None], 1, "2.00 x (median of 5 runs)", id="no figure, two lucky runs"),
        pytest.param(COST, [2.0, 1.4, 1.4], [None], 0, "no such figure: within the limit", id="no figure, noise"),
        pytest.param(COST, [2.2] * 3, [2.0, WRONG], 0, "10 % worse", id="release fails later"),
    ],
)
def test_only_a_regression_or_a_wrong_result_fails(capsys, figure, ours, release, status, shown):
    tree, old = Side(figure, ours), Side(figure, release)
    assert run(["a.b"], tree, lambda: old) == status
    assert shown in capsys.readouterr().out
    assert tree.values == old.values == []


def test_a_missed_target_is_reported_although_the_run_passes(capsys):
    assert run(["a.b"], Side(COST, [2.0]), lambda: Side(COST, [2.0])) == 0
    assert "a.b, cost: 2.00 x (target: at most 1.5 x) MISSED" in capsys.readouterr().out


def test_a_tiny_run_judges_no_figure():
    assert run(["a.b"], Side(COST, [99]), pytest.fail, tiny=True) == 0
