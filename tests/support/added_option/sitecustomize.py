"""Add the option ``subject`` to a send, in every Python that has this folder in ``PYTHONPATH``.

As each module is imported, this inserts the lines that a contributor would write (docs/CONTRIBUTING.md).
"""

import sys
from importlib.machinery import PathFinder, SourceFileLoader

OPTION = '"subject": SendOption(ArgumentKind.TEXT, "what it is about", flag="--subject", argument="subject"),'
FIELD = '"subject": MessageField(str, from_request=True, repeated=True, shown_as=str),'

ADDED_LINES = {
    "sotbus.wire.sending": {
        '    wait_id: str = ""': 'subject: str = ""',
        "SEND_OPTIONS = {": OPTION,
        "    hold: bool": "subject: str | None",
    },
    "sotbus.wire.message_fields": {"FIELDS: Mapping[str, MessageField] = {": FIELD},
}
"""For each module, the new lines by the line that they follow."""


class EditingLoader(SourceFileLoader):
    def get_code(self, name):
        """Compile the edited source. The bytecode cache is neither read nor written."""
        lines = self.get_source(name).splitlines()
        for earlier, added in ADDED_LINES[name].items():
            lines.insert(lines.index(earlier) + 1, f"    {added}")
        return self.source_to_code("\n".join(lines), self.path)


class EditingFinder:
    @staticmethod
    def find_spec(name, path, target=None):
        if name not in ADDED_LINES:
            return None
        spec = PathFinder.find_spec(name, path, target)
        spec.loader = EditingLoader(name, spec.origin)
        return spec


sys.meta_path.insert(0, EditingFinder)
