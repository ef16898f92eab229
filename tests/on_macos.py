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

ALL = (
    *("node", "core", "links", "state", "supervision", "agents/hook", "admin/link", "bus/jobs", "bus/feed"),
    *("plugins/codex", "plugins/test_antigravity.py", "bus/test_long_replies.py", "machine/test_ssh_command.py"),
    *("client/session/test_self_files.py", "client/session/test_statuses.py"),
    *("cli/test_anonymous_ask.py", "cli/test_asked_replies.py", "cli/test_fan_out_commands.py", "cli/test_id_case.py"),
    *("cli/test_names.py", "cli/test_on.py", "cli/test_session_names.py", "cli/test_suggestions.py"),
)

IN_CI = (
    "agents/hook/test_hook.py",
    "agents/hook/test_hook_sessions.py",
    "agents/hook/test_session_identity.py",
    "bus/jobs/test_run.py",
    "cli/test_names.py",
    "cli/test_person_terminals.py",
    "core/wake/test_wakes.py",
    "links/test_clocks.py",
    "node/handlers/test_addresses.py",
    "node/handlers/test_node_wire.py",
    "node/http/test_http.py",
    "node/sockets/test_node_sockets.py",
    "node/test_node.py",
    "plugins/codex",
    "plugins/test_antigravity.py",
    "state/sessions/test_heartbeat.py",
    "state/sessions/test_instances.py",
    "state/sessions/test_subagents.py",
    "state/test_standstill.py",
    "supervision/expect/test_expect.py",
    "supervision/held/test_held_mail.py",
    "supervision/jobs/test_notices.py",
    "supervision/jobs/test_tracking.py",
)
"""The files that depend most on processes, sockets and clocks."""

NOT_ON_A_MAC = {
    "they listen on TCP without a token": (
        "node/http/test_http_clients.py",
        "node/http/test_http.py::test_a_node_does_not_start_where_it_cannot_listen",
        "node/http/test_http.py::test_a_loopback_listener_accepts_only_this_user",
    ),
    "macOS withholds a shell's environment": (
        "node/handlers/test_addresses.py::test_a_conversation_cannot_speak_as_another_of_its_process",
        "node/handlers/test_addresses.py::test_a_shell_cannot_take_another_conversations_identity",
    ),
    "they tune glibc's heap": ("node/test_memory.py",),
    "macOS has no pid namespaces": (
        "bus/jobs/test_run.py::test_pids_of_another_namespace_are_refused",
        "node/handlers/test_addresses.py::test_a_caller_in_another_pid_namespace_may_list_and_sends_anonymously",
    ),
    "they wait for an inotify descriptor, or step through fdatasync": (
        "node/handlers/test_addresses.py::test_a_wait_for_two_mailboxes_shows_both_and_ends_by_an_interrupt",
        "core/send/test_interrupted_sends.py",
    ),
    "they share a folder through a made-up Linux mount table": (
        "links/test_across_nodes.py::test_boxes_on_one_comm_folder_converse_with_each_other_and_with_a_linked_box",
        "node/handlers/test_inbound.py::test_a_guests_node_keeps_the_record_and_reports_its_route_to_the_hub",
        "node/test_node.py::test_a_daemon_that_never_answers_is_failed_after_five_seconds",
        "node/test_node.py::test_a_send_that_a_session_may_not_append_goes_through_the_node",
        "node/test_node.py::test_serve_check_warns_if_a_topology_has_no_trusted_hub",
        "node/test_node.py::test_without_a_node_the_send_stays_refused",
    ),
    "they need the lock manager 'local', to prune or to wrap its delivery": (
        "bus/jobs/test_upkeep.py::test_prune_removes_only_the_logs_that_nobody_needs",
        "core/send/test_pipeline.py::test_a_key_is_filed_once_across_boxes",
        "core/send/test_pipeline.py::test_a_plugin_with_its_own_lock_manager_gets_a_folder_delivery",
        "core/send/test_pipeline.py::test_mcp_and_http_reach_a_handle_on_a_linked_box",
        "core/send/test_pipeline.py::test_the_selected_plugin_sees_every_message_and_keeps_batching",
        "supervision/pruning/test_prune_ended.py::test_the_command_clears_up_after_real_sessions",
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
