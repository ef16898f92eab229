"""Markdown export: what a sender wrote stays text."""

import pytest

from sotbus.cli.export import as_markdown
from sotbus.wire.message import encode
from sotbus.wire.stored_message import StoredMessage

TS = "2026-12-21T09:30:00Z"


@pytest.mark.parametrize(("label", "shown"), [("alice] x", r"alice\] x"), ("![a](b) #", r"!\[a\](b) \#")])
def test_an_anonymous_sender_keeps_its_mark(label, shown):
    origin = {"kind": "anonymous", "id": "anon", "node": "u.vm", "label": label}
    line = encode(label, "bob", "", "hi", TS, "m1", more={"origin": origin})
    assert as_markdown(StoredMessage.parse(line)).decode() == f"### {shown} · anon@u.vm\n\n{TS}, id m1\n\n> hi\n\n"


def test_every_field_of_mail_to_a_handle_is_escaped():
    line = encode("a] b", "bob", "*r*\n", "hi", "# <img>")
    assert as_markdown(StoredMessage.parse(line)).decode().split("\n\n")[:2] == [
        r"### a\] b:\*r\*\\x0a",
        r"\# &lt;img&gt;",
    ]


@pytest.mark.parametrize(
    ("text", "written"),
    [
        ("![x](https://a.example/p.png)", r"!\[x\](https://a.example/p.png)"),
        (r"\[x]: y", r"\\\[x\]: y"),
        ("<img src=x> &lt;", "&lt;img src=x&gt; &amp;lt;"),
        ("### boss", r"\#\#\# boss"),
        ("boss\n===\n---", "boss\n> &#61;==\n> \\---"),
        ("```", r"\`\`\`"),
        ("__init__ *a*", r"\_\_init\_\_ \*a\*"),
        ("7. x\n+ y", "7\\. x\n> \\+ y"),
        ("    - x", "&#32;   - x"),
        ("~a~|$b$", "&#126;a&#126;&#124;&#36;b&#36;"),
        ("a\r# b", r"a\\x0d\# b"),
        ("3.5 s in test_api.py (re-run), größer!", "3.5 s in test_api.py (re-run), größer!"),
    ],
)
def test_text_is_not_markup(text, written):
    line = encode("a", "b", "r", text, TS)
    assert as_markdown(StoredMessage.parse(line)).decode() == f"### a:r\n\n{TS}\n\n> {written}\n\n"
