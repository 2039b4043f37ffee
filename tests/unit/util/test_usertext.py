"""Encodings and misleading characters in files that people edit."""

import codecs

import pytest

from fleettrio._util.usertext import (
    UnreadableText,
    character_name,
    decode_lenient,
    decode_text,
    first_invisible,
    parse_toml,
    strip_invisible,
)

TEXT = 'name = "Größe"\r\n'


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        TEXT.encode("utf-8-sig"),
        TEXT.encode("utf-16"),
        TEXT.encode("utf-32"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    ],
)
def test_unicode_encodings_give_the_same_text(data):
    assert decode_text(data) == TEXT


@pytest.mark.parametrize("mark", [b"", codecs.BOM_UTF8])
def test_other_encoding_is_refused_with_its_line(mark):
    with pytest.raises(UnreadableText, match="line 3 "):
        decode_text(mark + "a\nb\nö".encode("cp1252"))


@pytest.mark.parametrize("encoding", ["cp1252", "mac-roman", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
@pytest.mark.parametrize("cut", [None, -1])
def test_an_ascii_line_is_found_in_any_encoding(encoding, cut):
    assert "ft-line:abc" in decode_lenient("Grüße,\nft-line:abc\nà bientôt".encode(encoding)[:cut])


def test_invisible_characters_are_found_named_and_stripped():
    assert first_invisible("a b\t\r\nü") == ""
    assert character_name(first_invisible("a b\u200bc\xa0")).startswith("U+200B")
    assert strip_invisible("\ufeff \xa0a\xa0b\u200b\r\n") == "a\xa0b"


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ("a = 1\r\nb =\xa02\r\n", "U+00A0"),
        ("\xa0\xa0a = 1", "U+00A0"),
        ("a\u200b = 1", "U+200B"),
        ("a = 1\n\ufeffb = 2", "U+FEFF"),
        ("a = “x”\n", "U+201C"),
        ("a = ‘x’\n", "U+2018"),
        ('a = "x”\n', "U+201D"),
        ('a = "x”', "U+201D"),
        ("```toml\na = 1\n```\n", "Markdown"),
        ("a = 1\rb = 2\r", "carriage return"),
        (decode_text("a = 1".encode("utf-16-le")), "UTF-16"),
        (decode_text("a = 1".encode("utf-32-le")), "UTF-8"),
        ("a = " + "[" * 5000, "nested"),
    ],
    ids=lambda value: ascii(value[:20]),
)
def test_toml_error_names_the_hidden_cause(text, named):
    with pytest.raises(UnreadableText) as refused:
        parse_toml(text)
    assert named in str(refused.value)


def test_such_characters_are_valid_in_strings_and_comments():
    assert parse_toml('a = "“x”\xa0" # ‘y’') == {"a": "“x”\xa0"}
    with pytest.raises(UnreadableText) as refused:
        parse_toml('a = "“x”"\nb = oops # ‘y’')
    assert "U+" not in str(refused.value)
