"""The text of a permission request shows everything that is approved, or says that it does not."""

import re
import sys

from fleettrio.integrations.harnesses.dialogs import MAX_BYTES, describe, is_incomplete
from fleettrio.transports.text.sanitise import clean


def test_value_of_several_lines_cannot_pass_for_another_argument():
    text = describe("Edit", {"new_string": "a\nfile_path: /tmp/x", "file_path": "/etc/x", "replace_all": False})
    assert text == "Edit\nnew_string:\n    a\n    file_path: /tmp/x\nfile_path: /etc/x\nreplace_all: false"


def test_characters_that_the_sanitiser_would_remove_are_shown_as_escapes():
    text = describe("Bash", {"command": "ls\r\x1b[2K\u202e\ud800 é"})
    assert clean(text) == text == "Bash\ncommand: ls\\r\\x1b[2K\\u202e\\ud800 é"


def test_the_sanitiser_removes_no_character_from_a_request():
    for start in range(0, sys.maxunicode + 1, 4_096):
        text = describe("Bash", {"command": "".join(map(chr, range(start, start + 4_096)))})
        assert (clean(text) == text, is_incomplete(text)) == (True, False), hex(start)


def test_title_of_several_lines_cannot_pass_for_an_argument():
    assert describe("Bash\ncommand: ls", {"command": "rm x"}) == "Bash\n    command: ls\ncommand: rm x"


def test_request_is_whole_up_to_the_limit():
    command = "x" * (MAX_BYTES - len("Bash\ncommand: "))
    assert describe("Bash", {"command": command}) == f"Bash\ncommand: {command}"
    assert is_incomplete(describe("Bash", {"command": command + "x"}))


def test_longer_request_keeps_its_short_arguments_and_both_ends_and_counts_the_rest():
    text = describe("Write", {"content": f"first{'é' * MAX_BYTES}last", "file_path": "/etc/x"})
    assert len(text.encode()) <= MAX_BYTES
    assert text.splitlines()[1:3] == ["Write", "file_path: /etc/x"]
    assert (is_incomplete(text), "content: firsté" in text, text.endswith("élast")) == (True, True, True)
    omitted = int(re.search(r"\[… ([\d,]+)", text)[1].replace(",", ""))
    assert text.count("é") + omitted // 2 == MAX_BYTES
