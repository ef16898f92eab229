"""Faults that ``make nights PLANT=NAME`` puts into its copy of the product, to show that generated nights find them.

Each is a file, a text in it, and the text to put in its place.
"""

PLANTED = {
    "dropped-retry": ("sotbus/supervision/failed_turns.py", "if known is not None and 0 < due_at <= now:", "if False:"),
    "report-twice": (
        "sotbus/supervision/stalls/table.py",
        "for text, fields in reports:",
        "for text, fields in reports * 2:",
    ),
    "silent-phone": ("sotbus/supervision/stalls/watch.py", "if not is_covered:", "if is_covered:"),
    "early-deadline": ("sotbus/supervision/expect/expectations.py", "at + expect_s", "at + expect_s / 2"),
    "lasting-row": ("sotbus/supervision/stalls/watch.py", ", dismissed=stall.work)", ")"),
    "crash": ("sotbus/node/upkeep.py", "probes.remove,", "probes.missing,"),
    "forgotten-questions": ("sotbus/node/state.py", "    expected.load()\n", ""),
}
