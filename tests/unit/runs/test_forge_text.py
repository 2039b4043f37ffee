"""An answer in a commit message gives the forge no order."""

import pytest

from fleettrio.runs.model.forge_text import defuse

KEYWORDS = ("close", "Closes:", "CLOSED", "closing", "fix", "**Fixes**", "resolved", "Implements", "reopen", "wontfix")
REFERENCES = (
    *("#12", "GH-12", "gl-12", "!12", "shop#12", "owner/repo#12", "group/sub/repo#12", "SHOP-12", "[issue:12]"),
    *("issue #12", "issues #12 and #13", "bug #12", "ticket #12", "`#12`", "[#12](x)", "UTF-8, #12"),
    *("https://forge.example/o/r/issues/12", "<https://forge.example/o/r/-/work_items/12>", "https://a.example, #12"),
)


@pytest.mark.parametrize("reference", REFERENCES)
def test_no_keyword_stands_before_a_reference(reference):
    for keyword in KEYWORDS:
        assert defuse(f"Not to {keyword} {reference}.") == f"Not to {keyword} (ref) {reference}."


@pytest.mark.parametrize(
    ("text", "defused"),
    [
        ("Fixes\n#1, fixes:#2", "Fixes\n(ref) #1, fixes:(ref) #2"),
        ("@ann, (@org/team) and `@cache`", "@ ann, (@ org/team) and `@ cache`"),
        ("_@ann_ cc:@bob/@eve 感谢@li", "_@ ann_ cc:@ bob/@ eve 感谢@ li"),
        ('@"Ann Lee" @{557058:c0b7}', '@ "Ann Lee" @ {557058:c0b7}'),
        ("[skip ci] [CI SKIP] [no ci] [skip-ci] [ci_skip]", "(skip ci) (CI SKIP) (no ci) (skip-ci) (ci_skip)"),
        ("[skip actions] [azp skip] ***NO_CI***", "(skip actions) (azp skip) ***NO CI***"),
        ("Done.\n\n\nskip-checks:true", "Done.\n\n\nskip checks:true"),
        ("Done.\n\nCo-Authored-By: A <a@b.example>", "Done.\n\nCo-Authored By: A <a@b.example>"),
        ("co-authored-by : A\nSigned-off-by: B", "co-authored by : A\nSigned-off by: B"),
    ],
)
def test_an_order_is_changed_once(text, defused):
    assert (defuse(text), defuse(defused)) == (defused, defused)


@pytest.mark.parametrize(
    "text",
    [
        "Fix the writer (#12). See #13, GH-14 and https://forge.example/o/r/issues/15.",
        "Fix UTF-8 decoding, implement SHA-256, and close the file. The prefix #1 is fixed.",
        "Write to ann+shop@mail.example, josé@mail.example or root@localhost.",
        "Use react@19, HEAD@{1}, @{u}, a @ b, @@ -1 +1 @@ and https://blog.example/@ann.",
        "We skip CI for rows[skip_count], and sort-by: name.\r\n",
    ],
)
def test_ordinary_text_is_unchanged(text):
    assert defuse(text) == text
