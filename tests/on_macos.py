"""Run integration tests with the macOS back end, on a simulated Mac: ``python tests/on_macos.py [PYTEST ARGUMENTS]``.

Without paths among the arguments it runs ``IN_CI``, and with ``--all`` it runs ``ALL``.
"""

import subprocess
import sys
import tempfile
from pathlib import Path

from support.macos import MacPython
from support.paths import ROOT

FOLDER = "tests/integration"

ALL = ("node", "hook", "jobs", "federation", "link", "plugins/codex", "plugins/test_antigravity.py")

IN_CI = (
    *("node/test_node.py", "node/test_node_sockets.py", "node/test_node_wire.py", "node/test_addresses.py"),
    *("node/test_wakes.py", "node/test_standstill.py", "node/test_http.py", "node/test_names.py"),
    *("node/test_expect.py", "node/test_heartbeat.py", "node/test_instances.py", "node/test_subagents.py"),
    *("hook/test_hook.py", "hook/test_hook_sessions.py", "hook/test_session_identity.py"),
    *("jobs/test_run.py", "jobs/test_notices.py", "jobs/test_tracking.py"),
    *("federation/test_held_mail.py", "federation/test_clocks.py"),
    *("plugins/codex", "plugins/test_antigravity.py"),
    "cli/test_person_terminals.py",
)
"""The files that depend most on processes, sockets and clocks."""

NOT_ON_A_MAC = {
    "they listen on TCP without a token": (
        "node/test_http_clients.py",
        "node/test_http.py::test_a_node_does_not_start_where_it_cannot_listen",
        "node/test_http.py::test_a_loopback_listener_accepts_only_this_user",
    ),
    "macOS withholds a shell's environment": (
        "node/test_addresses.py::test_a_conversation_cannot_speak_as_another_of_its_process",
        "node/test_addresses.py::test_a_shell_cannot_take_another_conversations_identity",
    ),
    "they tune glibc's heap": ("node/test_memory.py",),
    "macOS has no pid namespaces": (
        "jobs/test_run.py::test_pids_of_another_namespace_are_refused",
        "node/test_addresses.py::test_a_caller_in_another_pid_namespace_may_list_and_sends_anonymously",
    ),
    "they wait for an inotify descriptor, or step through fdatasync": (
        "node/test_addresses.py::test_a_wait_for_two_mailboxes_shows_both_and_ends_by_an_interrupt",
        "federation/test_interrupted_sends.py",
    ),
    "they share a folder through a made-up Linux mount table": (
        "federation/test_across_nodes.py::test_boxes_on_one_comm_folder_converse_with_each_other_and_with_a_linked_box",
        "node/test_guest_addresses.py",
        "node/test_inbound.py::test_a_guests_node_keeps_the_record_and_reports_its_route_to_the_hub",
        "node/test_node.py::test_a_daemon_that_never_answers_is_failed_after_five_seconds",
        "node/test_node.py::test_a_send_that_a_session_may_not_append_goes_through_the_node",
        "node/test_node.py::test_serve_check_warns_if_a_topology_has_no_trusted_hub",
        "node/test_node.py::test_without_a_node_the_send_stays_refused",
    ),
    "they need the lock manager 'local', to prune or to wrap its delivery": (
        "jobs/test_upkeep.py::test_prune_removes_only_the_logs_that_nobody_needs",
        "node/test_pipeline.py::test_a_key_is_filed_once_across_boxes",
        "node/test_pipeline.py::test_a_plugin_with_its_own_lock_manager_gets_a_folder_delivery",
        "node/test_pipeline.py::test_mcp_and_http_reach_a_handle_on_a_linked_box",
        "node/test_pipeline.py::test_the_selected_plugin_sees_every_message_and_keeps_batching",
        "node/test_prune_ended.py::test_the_command_clears_up_after_real_sessions",
    ),
}
"""The tests that cannot apply, by reason."""


def main(words):
    chosen = ALL if "--all" in words else IN_CI
    words = [word for word in words if word != "--all"]
    if not any(word.startswith("tests/") for word in words):
        words += [f"{FOLDER}/{name}" for name in chosen]
    words += [f"--deselect={FOLDER}/{name}" for names in NOT_ON_A_MAC.values() for name in names]
    with tempfile.TemporaryDirectory(prefix="mac-") as folder:
        python = MacPython(Path(folder)).python
        return subprocess.call([python, "-m", "pytest", *words], cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
