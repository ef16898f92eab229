"""Later pages are cut from the list of the first, but no first page is."""

from types import SimpleNamespace

from sotbus.state import paging
from sotbus.state.paging import Paging


def test_a_list_serves_only_its_own_later_pages_until_the_last():
    lists = Paging()
    lists.note_page("live", ["a"], has_more=True)
    assert [lists.find("live", 0), lists.find("live", 1), lists.find("all", 1)] == [None, ["a"], None]
    lists.note_page("live", lists.find("live", 1), has_more=False)
    assert lists.find("live", 1) is None


def test_further_pages_do_not_prolong_a_list(monkeypatch):
    lists, clock = Paging(), SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(paging, "time", clock)
    lists.note_page(None, ["a"], has_more=True)
    clock.monotonic = lambda: paging.PAGING_S - 1
    lists.note_page(None, lists.find(None, 1), has_more=True)
    clock.monotonic = lambda: paging.PAGING_S
    assert lists.find(None, 2) is None


def test_lists_that_are_never_finished_do_not_pile_up():
    lists = Paging()
    for key in range(paging.MAX_LISTS + 1):
        lists.note_page(key, [key], has_more=True)
    assert [lists.find(0, 1), lists.find(1, 1)] == [None, [1]]
