"""The text of a permission request shows everything that is approved, or says that it does not."""

from fleettrio.integrations.harnesses.dialogs import MAX_BYTES, describe
from fleettrio.transports.text.sanitise import clean


def test_value_of_several_lines_cannot_pass_for_another_argument():
    text = describe("Edit", {"new_string": "a\nfile_path: /tmp/x", "file_path": "/etc/x", "replace_all": False})
    assert text == "Edit\nnew_string:\n    a\n    file_path: /tmp/x\nfile_path: /etc/x\nreplace_all: false"


def test_characters_that_the_sanitiser_would_remove_are_shown_as_escapes():
    text = describe("Bash", {"command": "ls\r\x1b[2K\u202e\ud800 é"})
    assert clean(text) == text == "Bash\ncommand: ls\\r\\x1b[2K\\u202e\\ud800 é"


def test_long_request_starts_with_a_notice_and_keeps_its_short_arguments():
    text = describe("Write", {"content": "é" * MAX_BYTES, "file_path": "/etc/x"})
    assert len(text.encode()) <= MAX_BYTES
    assert text.splitlines()[1:3] == ["Write", "file_path: /etc/x"]
    assert text.startswith("[Incomplete")
