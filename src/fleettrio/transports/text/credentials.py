"""Mask what looks like a credential in a client's error text, which may quote part of an API key."""

import re

MASK = "[masked]"
_CREDENTIAL = re.compile(
    r"""
    (?P<label> \bbearer\s | (?:key|token|secret|password) (?:\sprovided)? ["']? \s? [=:] \s? ["']? )
        (?=[\w*./+-]*\d) [\w*./+=-]* [\w*=]
    | (?<=://) [^\s/@]+ (?=@)  # the login in a URL
    | (?<![\w*-]) (?:
        (?:sk|xai|gsk|gh[opsur]|github_pat|hf) [_-] [\w*.-]{3,} [\w*]  # a provider's prefix
        | [\w-]+ \*{3,} [\w*-]*  # a key that the provider has partly hidden
        | [\w-]*? (?=[a-z]*\d) (?=\d*[a-z]) [a-z\d]{20,} [\w-]*  # a long run of letters and digits
    )
    """,
    re.VERBOSE | re.IGNORECASE,
)


def mask_credentials(line: str) -> str:
    """Replace each likely credential in a short line with `MASK`. Some harmless ids look the same."""
    return _CREDENTIAL.sub(lambda found: (found["label"] or "") + MASK, line)
