"""The plugin ``apprise``: its file of URLs, its child processes, and what they send to a mock server."""

from __future__ import annotations

import json
import socket

import pytest
import trio
from sotbus_apprise import waker as waker_module
from sotbus_apprise.markup import ZERO_WIDTH_SPACE, escape
from sotbus_apprise.settings import AppriseSettings
from sotbus_apprise.urls import read_urls
from sotbus_apprise.waker import PUSH_S, AppriseWaker
from support.push_server import SECRET
from support.tools import require_module
from support.world import until

from sotbus.api import Notification, SotbusError, WakeOutcome
from sotbus.machine.processes import is_alive, start_ticks
from sotbus.supervision.notify.notifications import PARTLY_SENT

pytestmark = pytest.mark.quick

MARKUP = "<!channel> @everyone <b>&</b> *x* [a](http://b) :smile: web@ann.vm é"

CHILD = """\
read -r request
printf '%s\\n' "$request" >>"$0/requests"
{ env; cat /proc/$$/cmdline; } >>"$0/visible"
case $request in
*hangs*) echo $$ >"$0/new"; mv "$0/new" "$0/pid"; exec sleep 1000;;
*fails*) echo "$request" >&2; exit 3;;
esac
"""


@pytest.fixture
def urls(tmp_path):
    require_module("apprise", "apprise")
    path = tmp_path / "notify.urls"
    path.touch(0o600)
    return path


@pytest.fixture
def waker(urls):
    """A waker whose child is a shell script, which records what it gets."""
    return AppriseWaker(str(urls), ("/bin/sh", "-c", CHILD, str(urls.parent)))


async def test_urls_travel_through_a_pipe_and_a_retry_skips_those_that_worked(waker, urls):
    urls.write_text(f"# phone\r\n works://{SECRET}\r\n\nfails://{SECRET}\n")
    notification = Notification("title", "body")
    for _ in range(2):
        with pytest.raises(SotbusError, match=r"line 4: .* status 3; 1 of 2 URLs worked") as raised:
            await waker.notify(notification)
    sent = sorted(json.loads(line)["url"] for line in (urls.parent / "requests").read_text().splitlines())
    assert sent == [f"fails://{SECRET}", f"fails://{SECRET}", f"works://{SECRET}"]
    assert raised.value.code == PARTLY_SENT
    assert SECRET not in f"{raised.value} {raised.value.hint} {waker} {(urls.parent / 'visible').read_text()}"


@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # Apprise imports imghdr
@pytest.mark.parametrize(
    ("line", "count"),
    [
        ("json://a/x,ntfy://b/y", 2),
        ("json://a/x, NTFY://b/y;https://c/z\tmailtos://d", 4),
        ("mailtos://d?to=a@b.org,c@d.org,json://a/x,y", 2),
        ("json://a/x?:url=https://b/y&:text=one, two", 1),
    ],
)
def test_a_line_is_split_as_apprise_splits_it(urls, line, count):
    from apprise.utils.parse import parse_urls

    urls.write_text(f"# json://old,json://older\n{line}\n")
    found = list(read_urls(str(urls)))
    assert (found, len(found)) == (parse_urls(line), count)


async def test_each_url_of_a_line_is_sent_and_reported_by_itself(waker, urls):
    urls.write_text(f"fails://a,works://b,fails://{SECRET}\n")
    with pytest.raises(SotbusError, match=r"line 1, URL 1: .*; line 1, URL 3: .*; 1 of 3 URLs worked"):
        await waker.notify(Notification("title", "body"))
    sent = sorted(json.loads(line)["url"] for line in (urls.parent / "requests").read_text().splitlines())
    assert sent == ["fails://a", f"fails://{SECRET}", "works://b"]


@pytest.mark.never_rerun
async def test_a_child_that_hangs_is_killed(waker, urls, mock_clock, nursery):
    urls.write_text("hangs://\n")

    async def time_out():
        await trio.to_thread.run_sync(until, (urls.parent / "pid").exists)
        mock_clock.jump(PUSH_S)

    nursery.start_soon(time_out)
    with pytest.raises(SotbusError, match="line 1: no answer"):
        await waker.notify(Notification("title", "body"))
    pid = int((urls.parent / "pid").read_text())
    assert not is_alive(pid, start_ticks(pid))


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (None, "cannot read"),
        (b"# nothing\n", "has no URL"),
        (b"\xff" + SECRET.encode(), "line 1 is not valid UTF-8"),
        (b"x" * 100_000, "larger"),
        (b"".join(b"json://%d\n" % number for number in range(11)), "11 URLs"),
    ],
    ids=["missing", "empty", "binary", "huge", "many"],
)
async def test_an_unusable_file_is_named_with_a_remedy(waker, urls, content, problem):
    urls.unlink() if content is None else urls.write_bytes(content)
    with pytest.raises(SotbusError, match=problem) as raised:
        await waker.check_notify()
    assert str(urls) in str(raised.value)
    assert raised.value.hint
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
@pytest.mark.parametrize("ending", ["\r\n", "\r"])
def test_encodings_and_line_ends_of_the_file(urls, encoding, ending):
    urls.write_bytes(f"# Zoë{ending}works://a{ending}".encode(encoding))
    assert read_urls(str(urls)) == {"works://a": "line 2"}


async def test_a_file_that_others_can_read_is_a_warning(waker, urls):
    urls.write_text("works://\n")
    assert await waker.check_notify() == []
    urls.chmod(0o640)
    [warning] = await waker.check_notify()
    assert f"chmod 600 {urls}" in warning.hint


async def test_without_apprise_the_remedy_is_the_extra(waker, monkeypatch):
    monkeypatch.setattr(waker_module, "find_spec", lambda _: None)
    with pytest.raises(SotbusError, match="extra 'notify'") as raised:
        await waker.check_notify()
    assert "install" in raised.value.hint
    with pytest.raises(SotbusError, match="extra 'notify'"):
        waker.urls.check_installed()


def test_an_edit_keeps_the_other_urls_the_comments_and_the_line_endings(waker):
    text = "# a://1\r\n\r\n a://1;b://2\r\na://10"
    assert waker.urls.add(text, "b://2") == text
    assert waker.urls.add(text, "c://3") == f"{text}\r\nc://3\r\n"
    assert waker.urls.remove(f"a://1\n{text}", "a://1") == "# a://1\r\n\r\nb://2\r\na://10"


def test_a_full_file_takes_no_new_url(waker):
    full = "".join(f"a://{number}\n" for number in range(10))
    assert waker.urls.add(full, "a://9") == full
    with pytest.raises(SotbusError, match="at most 10"):
        waker.urls.add(full, "a://10")


async def test_it_wakes_no_session(waker):
    assert (waker.facts({"TMUX": "1"}), await waker.wake({"handle": "a"}, 1)) == ({}, WakeOutcome.REFUSED)


def test_a_url_in_place_of_the_path_is_refused_without_being_shown():
    with pytest.raises(ValueError, match="urls_file") as raised:
        AppriseSettings(f"ntfy://{SECRET}")
    assert SECRET not in str(raised.value)


@pytest.mark.parametrize(
    ("service", "is_converted", "expected"),
    [
        ("ntfy", False, MARKUP),
        ("Slack", False, "<~!channel> @~everyone <~b>&<~/b> *x* [a]~(http://b) :smile: web@ann.vm é"),
        ("Discord", False, r"<~!channel\> @~everyone <~b\>&<~/b\> \*x\* \[a\]~(http://b) :smile: web@ann.vm é"),
        ("Discord", True, "<~!channel> @~everyone <~b>&<~/b> *x* [a]~(http://b) :smile: web@ann.vm é"),
    ],
)
def test_mentions_and_markup_are_escaped_where_a_service_would_interpret_them(service, is_converted, expected):
    assert escape(MARKUP, service, is_converted=is_converted) == expected.replace("~", ZERO_WIDTH_SPACE)


@pytest.fixture
def push(monkeypatch):
    """The child's function, in this process, so that Apprise is loaded only once. It can reach only loopback."""
    resolve = socket.getaddrinfo

    def only_loopback(host, *arguments, **options):
        if host != "127.0.0.1":
            pytest.fail(f"Apprise tried to reach {host}")
        return resolve(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", only_loopback)
    require_module("apprise", "apprise")
    from sotbus_apprise.push import push

    return push


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # Apprise imports imghdr
def test_apprise_keeps_text_as_text_and_its_failures_are_explained_without_the_url(push, push_server, monkeypatch):
    assert push(push_server.ntfy, "title", MARKUP) == ""
    assert push_server.posts.pop() == {"topic": SECRET, "title": "title", "message": MARKUP}
    assert push(f"json://{push_server.address}/?format=html", "title", "<b>") == ""
    assert push_server.posts.pop()["message"] == "&lt;b&gt;"

    push_server.status = 403
    assert push(push_server.ntfy, "title", "body") == "ntfy: the server answered HTTP 403 Forbidden"
    assert "does not accept this URL" in push(f"nonsense://{SECRET}", "title", "body")
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        assert push(f"ntfy://{address}/{SECRET}?mode=private", "title", "body") == "ntfy: connection refused"
        mail = f"mailto://{address}?smtp=127.0.0.1&from=a@example.org&to=b@example.org"
        assert push(mail, "title", "body") == "E-Mail: connection refused"
        with monkeypatch.context() as proxied:
            proxied.setenv("no_proxy", "")
            proxied.setenv("http_proxy", f"http://me:{SECRET}@{address}")
            assert push(push_server.ntfy, "title", "body") == "ntfy: the proxy failed: connection refused"

    from apprise.plugins.slack import NotifySlack

    monkeypatch.setattr(NotifySlack, "webhook_url", f"http://{push_server.address}")
    push("slack://T1/B2/C3", "title", "<!channel>")
    assert push_server.posts[-1]["attachments"][0]["text"] == f"&lt;{ZERO_WIDTH_SPACE}!channel&gt;"


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")  # Apprise imports imghdr
@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_redirect_is_a_failure_that_says_so(push, push_server, status):
    push_server.status = status
    for url in (push_server.ntfy, f"json://{push_server.address}/", f"gotify://{push_server.address}/token"):
        why = push(url, "title", "body")
        assert f"HTTP {status}" in why
        assert "a redirect" in why
