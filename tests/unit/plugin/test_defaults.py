"""The public classes that are supplied with the process's default plugins."""

import pickle

from sotbus.comm import Box, Folder


def test_a_box_and_a_folder_can_be_pickled_for_a_worker_process(tmp_path):
    box, folder = Box.here({}), Folder(str(tmp_path))
    copied_box, copied_folder = pickle.loads(pickle.dumps((box, folder)))
    assert (copied_box.declared_host, copied_folder.root) == (box.declared_host, folder.root)
    assert copied_box.file_systems is box.file_systems
    assert copied_box.harnesses is box.harnesses
    assert copied_folder.files.opener == folder.files.opener
