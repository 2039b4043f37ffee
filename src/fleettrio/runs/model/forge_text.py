"""Keep the text of a commit message from acting as an order to a forge or to its CI."""

import re

_KEYWORD = r"(?:clos|resolv|invalidat)(?:e[sd]?|ing)|(?:wont)?fix(?:e[sd]|ing)?|(?:implement|reopen|hold)(?:s|ed|ing)?"
"""The words that change an issue's state on GitHub, GitLab, Gitea, Forgejo or Bitbucket."""
_STANDARD = r"(?:UTF|SHA|ISO|RFC|PEP|CVE|AES|CRC|IEEE)-[\d-]+"
"""These look like the keys of Jira issues, but are ordinary text."""
_REFERENCE = rf"""
    [\w./-]{{0,200}}[#!]\d
    | G[HL]-\d
    | (?!{_STANDARD})(?-i:[A-Z][A-Z0-9_]+)-\d
    | (?:issue|work_item):[\w./-]{{0,200}}\d
    | \w+:// | www\. | [\w./-]{{1,200}}/(?:issues|pulls?)/\d
"""
_ISSUE_ORDER = re.compile(
    rf"""
    (?<![a-z0-9]) (?:{_KEYWORD}) (?![a-z0-9]) [:*_`]*+ [\s:]*+
    (?=
        (?:{_STANDARD}[ ,]*(?:and[ ]+)?)*  # GitLab continues a list after any key
        (?:(?:issues?|bugs?|tickets?)\s*)?
        [\[<*_`]*+ (?:{_REFERENCE})
    )
    """,
    re.IGNORECASE | re.VERBOSE,
)
_MENTION = re.compile(
    r"""
    https?://[^\s<>()\[\]"'`,]+
    | (?<=\w)@[\w-]+\.\w  # an e-mail address
    | (?<![A-Za-z0-9])(?P<sign>@)(?=\w|"\w|\{[\w:-]{8,}\})  # Bitbucket also has @"Full Name" and @{account}
    """,
    re.VERBOSE,
)
_SERVICE = (
    r"ci|cd|actions|azp|az(?:ure)?pipelines|appveyor|(?:travis|circle|cirrus)(?:[ -]?ci)?|netlify|vercel|render"
    r"|cf-pages|pipelines?|build|run"
)
_SKIP = re.compile(rf"\[ *((?:skip|no)[ _-]*(?:{_SERVICE})|(?:{_SERVICE})[ _-]*skip) *\]", re.IGNORECASE)
_NO_CI = re.compile(r"(?<=\*\*\*NO)_(?=CI\*\*\*)", re.IGNORECASE)
_TRAILER = re.compile(r"\b(co-authored|signed-off|on-behalf|skip)-(by|of|checks)(?=\s*:)", re.IGNORECASE)


def defuse(text: str) -> str:
    """Return text that closes no issue, mentions nobody, skips no CI and names no further author.

    Forges ignore negations, quotation marks and code blocks in a commit message, so those are changed too.
    """
    text = _MENTION.sub(lambda found: "@ " if found["sign"] else found[0], text)
    text = _ISSUE_ORDER.sub(r"\g<0>(ref) ", text)
    text = _SKIP.sub(r"(\1)", text)
    text = _NO_CI.sub(" ", text)
    return _TRAILER.sub(r"\1 \2", text)
