"""Searches are split into terms, and found in the text as it is displayed."""

import pytest

from fleettrio.transports.text.matching import locate, terms_of


@pytest.mark.parametrize(
    ("search", "terms"),
    [
        ('a "b  C" d', [b"a", b"b c", b"d"]),
        ("« b c »", [b"b c"]),
        ("'it's here'", [b"it's here"]),
        ('"key": "open', [b'"key":', b'"open']),
        ('f("a b")', [b'f("a', b'b")']),
        ('""', [b'""']),
    ],
)
def test_only_quotes_around_whole_words_make_a_phrase(search, terms):
    assert terms_of(search) == terms


@pytest.mark.parametrize(
    ("before", "found", "search"),
    [
        ("", "Start", "start"),
        ("Größe… ﬁ ", "doesn’t", "doesn't größe"),
        ("flaky test, ", "flaky\n login", '"flaky login"'),
        ("明日", "東京", "東京"),
    ],
)
def test_match_is_located_in_the_original_text(before, found, search):
    assert locate(before + found + " end", search) == len(before)
    assert locate("other", search) == locate(before + found, "") == 0
