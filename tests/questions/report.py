"""The report on a run that has failed."""

from questions.journal import describe

MAX_HISTORIES = 3

SURROUNDINGS = ("fault", "gone", "repairing", "healed", "released", "exited", "calm")


def format_report(story, entries, failures):
    """Return the story, the failures, and the histories of the first failed questions with the faults around them."""
    lines = [str(story), "", *map(str, failures)]
    questions = dict.fromkeys(failure.question for failure in failures if failure.question)
    for question in list(questions)[:MAX_HISTORIES]:
        lines += ["", *format_history(entries, question)]
    return "\n".join(lines)


def format_history(entries, question):
    start = next(entry.at for entry in entries if entry.kind == "start")
    own = [entry for entry in entries if entry.question == question]
    for entry in entries:
        is_near = own[0].at - 10 < entry.at <= own[-1].at
        if entry.question == question or (is_near and entry.kind in SURROUNDINGS):
            yield describe(entry, start)
