"""Attachments keep their names, and no name in a header is unsafe to show or to save."""

import unicodedata

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fleettrio.wire.causal import MAX_CAUSAL
from fleettrio.wire.file_names import is_safe_name, listed_names, named_files
from fleettrio.wire.files import AttachedFile, Content, encode_files

AWKWARD = " .-~/_$aAİıßé\u0301设\u200d\ufe0f\u202e\u3164\ufffd\n\x80👩"


def field_of(listed):
    return encode_files([AttachedFile(name, Content(bytes(32), 1)) for name in listed])


def received(*names):
    return [(file.name, file.original) for file in named_files(field_of(listed_names(names)))]


def check_safe(files):
    assert len({unicodedata.normalize("NFC", file.name).casefold() for file in files}) == len(files)
    for name, original, _ in files:
        assert is_safe_name(name)
        assert 0 < len(name.encode()) <= 255
        assert name[0] not in ".-~ "
        assert not set(name) & set('/\\"$`!;&|')
        hidden = [char for char in name + original if unicodedata.category(char) in ("Cc", "Cf", "Cs", "Zl", "Zp")]
        assert set(hidden) <= {"\u200c", "\u200d"}


@pytest.mark.parametrize(
    "name",
    [
        *("build.log", "Makefile", "John's notes (1) [v2], #3.tar.gz", "Résumé.pdf", "设计.md", "说明", "数据.文本"),
        *("2024年第三季度产品设计评审会议纪要（最终版）.docx", "プロジェクト計画書_第3版.xlsx", "회의록.txt"),
        *("Отчёт о результатах нагрузочного тестирования за май.pdf", "تقرير شهري.pdf", "نامه\u200cها.txt", "שלום.txt"),
        *(
            "रिपोर्ट.txt",
            "รายงาน.txt",
            "👩‍💻.png",
            "❤️‍🔥.png",
            "1️⃣.png",
            "ft--abc.txt",
            "xn--80ak6aa92e.com.pem",
            "x" * 100,
        ),
    ],
)
def test_a_name_is_kept_in_either_normal_form(name):
    assert received(name) == received(unicodedata.normalize("NFD", name)) == [(name, "")]


def test_the_encoding_is_that_of_the_specification():
    names = ["a.log", "设计.md", "my notes.txt", "a.log"]
    assert listed_names(names) == ["a.log", "ft--wc3a5b.md", "ft--mynotes-ca.txt", "ft4--a-.log"]


@pytest.mark.parametrize(
    ("given_name", "name", "original"),
    [
        ("../../x", "x", ""),
        ("", "file", ""),
        ("..", "__", ".."),
        (".env", "_env", ".env"),
        ("-rf", "_rf", "-rf"),
        ("a ", "a_", "a "),
        ("..\\x", "_._x", "..\\x"),
        ("$(id);`id`.sh", "_(id)_id_.sh", "$(id);`id`.sh"),
        ("NUL.txt", "_NUL.txt", "NUL.txt"),
        ("a\r\nb\x1b", "a_b_", "a\ufffdb\ufffd"),
        ("photo\u202egnp.sh", "photo_gnp.sh", "photo\ufffdgnp.sh"),
        ("\u200d.git", "_.git", "\ufffd.git"),
        ("work\u200d.diff", "work_.diff", "work\ufffd.diff"),
        ("\u3164\U000e0041.txt", "_.txt", "\ufffd.txt"),
        ("caf\udce9.txt", "caf_.txt", "caf\ufffd.txt"),
        ("at 9.41\u202fAM.png", "at 9.41 AM.png", ""),
    ],
)
def test_an_unsafe_name_is_replaced_and_its_original_shown(given_name, name, original):
    assert received(given_name) == [(name, original)]


def test_names_that_a_disk_may_confuse_are_numbered():
    names = ["a.log", "A.LOG", "a.log", "é.txt", "É.txt", "e\u0301.txt"]
    assert [name for name, _ in received(*names)] == ["a.log", "A-2.LOG", "a-3.log", "é.txt", "É-2.txt", "é-3.txt"]
    assert [original for _, original in received(*names)] == ["", "A.LOG", "a.log", "", "É.txt", "é.txt"]


@pytest.mark.parametrize("middle", ["x" * 4000, "".join(map(chr, range(0x4E00, 0x9000, 211))), "👩" * 90])
def test_a_long_name_keeps_both_ends(middle):
    (first, _), (second, _) = received(*(f"start{middle}{number}.tar.gz" for number in (1, 2)))
    assert (first[:5], first[-7:], first != second) == ("start", ".tar.gz", True)
    assert "1.tar.gz" in "".join(*received(f"start{middle}1.tar.gz"))


@given(st.lists(st.text(max_size=60) | st.text(AWKWARD) | st.sampled_from(["a-2", "b" * 100]), min_size=1, max_size=16))
def test_any_names_give_a_valid_field_that_fits_in_a_header(names):
    field = field_of(listed_names(names))
    assert (len(field) < MAX_CAUSAL, len(named_files(field))) == (True, len(names))
    check_safe(named_files(field))


@given(st.text("abz09.-", max_size=90) | st.text(AWKWARD.replace(" ", ""), max_size=12).map(str.strip))
def test_whatever_a_header_lists_is_safe(text):
    encoded = text if text.isascii() else text.encode("punycode").decode()
    listed = "ft--" + "".join(char for char in encoded if char.isalnum() or char in ".-")
    check_safe(named_files(field_of([listed])))
