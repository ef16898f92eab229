"""Extends the product's short timeouts, which a test on a busy machine would otherwise reach by accident.

``tests/integration/conftest.py`` does this in the test's process, and sets ``TEST_PATIENT``. The fork server and
``sotbus_command.py`` obey that variable; any other Python needs ``patient_site`` in ``PYTHONPATH``. A test that waits
for one of these timeouts is marked ``real_timeouts``.

This module imports nothing from sotbus, so it does not change what a command loads.
"""

import os
import sys
from importlib.machinery import PathFinder

VARIABLE = "TEST_PATIENT"
"""Its value is the folder from which ``support`` can be imported."""

EXTRA_S = 10.0
"""Seconds added to each timeout. Adding the same to all keeps a node's limit below that of its client."""

TIMEOUTS = {
    "sotbus.cli.bridge": ["LOOK_S"],
    "sotbus.cli.other_boxes": ["ASK_S", "WAIT_S"],
    "sotbus.client.connection": ["RESPONSE_WAIT_S", "FEDERATED_WAIT_S"],
    "sotbus.client.kept": ["CONNECT_S"],
    "sotbus.client.session.autostart": ["START_S"],
    "sotbus.client.session.elsewhere": ["WAIT_S"],
    "sotbus.client.session.node_note": ["ASK_S"],
    "sotbus.client.session.register": ["WAIT_S", "NODE_WAIT_S"],
    "sotbus.client.session.relay": ["STATUS_S"],
    "sotbus.admin.doctor.checks.node_view": ["ASK_S"],
    "sotbus.agents.hook.presence": ["BLOCKED_WAIT_S"],
    "sotbus.agents.hook.session": ["NODE_WAIT_S"],
    "sotbus.agents.hook.turn_end": ["MARK_WAIT_S"],
    "sotbus.admin.link.own_boxes": ["ASK_S"],
    "sotbus.state.environment": ["CALLER_WAIT_S"],
    "sotbus.supervision.expect.asks": ["CHECK_S"],
    "sotbus.supervision.expect.recipient": ["ASK_S"],
    "sotbus.supervision.overview_rows": ["ASK_S"],
    "sotbus.node.handlers.recipient_note": ["LOOK_S"],
    "sotbus.supervision.notify.switch": ["LOOK_S"],
    "sotbus.links.spoke_relay": ["ROAMING_S"],
    "sotbus.links.view": ["REFRESH_S"],
    "sotbus.node.preflight": ["ASK_S"],
    "sotbus.links.first_prompts": ["SCAN_S"],
    "sotbus.state.values": ["ANSWER_S", "FEDERATED_S"],
}
"""The constants, by module. Only limits belong here, not intervals that pass even when all is well."""


def inherited():
    """Return the variables that pass this test's patience to a command whose environment is built from scratch."""
    return {VARIABLE: os.environ[VARIABLE]} if VARIABLE in os.environ else {}


def begin():
    """Extend the timeouts in this process, including those of modules that it imports later."""
    if _Finder not in sys.meta_path:
        sys.meta_path.insert(0, _Finder)
        _shift(sys.modules, EXTRA_S)


def end():
    """Restore the real timeouts."""
    if _Finder in sys.meta_path:
        sys.meta_path.remove(_Finder)
        _shift(sys.modules, -EXTRA_S)


class _Finder:
    """An import hook that extends a module's timeouts before another module can copy them."""

    @staticmethod
    def find_spec(name, path, target=None):
        if name not in TIMEOUTS:
            return None
        spec = PathFinder.find_spec(name, path, target)
        execute = spec.loader.exec_module

        def execute_and_extend(module):
            execute(module)
            _shift({name: module}, EXTRA_S)

        spec.loader.exec_module = execute_and_extend
        return spec


def _shift(modules, seconds):
    """Add to the timeouts that these modules define, and to the copies that they made on import."""
    namespaces = [vars(module) for name, module in modules.copy().items() if name.startswith("sotbus.")]
    table = modules.get("sotbus.node.handlers.table")
    operations = [*table.OPERATIONS.values(), *table.PEER_OPERATIONS.values()] if table else []
    for module in TIMEOUTS.keys() & modules.keys():
        for name in TIMEOUTS[module]:
            old = getattr(modules[module], name)
            new = round(old + seconds, 3)
            for namespace in namespaces:
                if namespace.get(name) is old:
                    namespace[name] = new
            for operation in operations:
                if operation.bound_s is old:
                    vars(operation)["bound_s"] = new
