"""Tell from a value's characters whether it is a placeholder, a readable setting, or random like a key."""

import re
import string
from itertools import pairwise

_PIECE = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+|\d+")
_CHUNK = re.compile(r"[A-Za-z0-9]+")
_FOLLOWERS = """a:bcdgiklmnprstuvwxy b:aeilorsuy c:acehiklorstuy d:abdeilorstu e:abcdefglmnopqrstuvwxy f:aefilortu
    g:aeghilnorsu h:aeiortu i:abcdefglmnoprstvxz j:aeos k:aeis l:adeilopstuy m:abeimopsu n:acdefginopstuv
    o:abcdfgiklmnoprstuvw p:aehiloprstu q:lu r:acdefgiklmnoprstuvy s:acehikmopqstuy t:acehiloprstuy
    u:abcdefgilmnprst v:aeio w:aehino x:ept y:ps z:eo"""
_COMMON_PAIRS = frozenset(group[0] + second for group in _FOLLOWERS.split() for second in group[2:])
"""A third of all pairs of letters, which make up nine tenths of those in technical English."""
_PLAIN = re.compile(r"[A-Za-z][a-z]{,14}|(?:[a-z]{1,4}|[A-Z]{1,4})\d{,4}|\d+[A-Za-z]{,2}")
"""Words, abbreviations and quantities, which need not follow English, as in `phpmyadmin`, `SHA256` and `512Mi`."""
_HEX = re.compile(r"(?i)(?:0x)?(?=[\d-]*[a-f])(?=[a-f-]*\d)[\da-f]{12,}|[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}")
_HEX_RUN = re.compile(r"(?i)[\da-f-]{12,}")
_TIME = re.compile(r"\d{4}-?\d\d-?\d\d[T_]\d\d[\d:.+-]*Z?")
_LIST = re.compile(r'[\w.:/+=*@-]{2,}(?:[,;|][\w.:/+=*@-]{2,}){2,}|\[.*"\]|\{".*\}')
_ITEM = re.compile(r'[^,;|"\[\]{}]+')
_NOTATION = re.compile(r"a-z|A-Z|0-9|\\[dws][+*{]|(?:%[A-Za-z]\W*){3}|^-XX:")
"""Marks a regular expression, a format or an option of Java."""
_SEPARATORS = frozenset("-_./:,")
_MIN_ODD = 5
_MAX_DIGITS = 19
"""Numeric ids have 64 bits."""

_TEMPLATE = re.compile(
    r"""\$[A-Z_][A-Z_\d]* | \$[a-z]+(_[a-z]+)+ | %[A-Z_]+% | \$\(.*\) | `[a-z]+\ .*`    # variables and commands
    | [\w./:-]*(\$\{[\w.]+([:\[#%-][^{}]*)?\}[\w./:-]*)+
    | \{\{.*\}\} | <.*> | ([\w-]+[-_\ ])?(<[A-Za-z_\ -]{3,}>|\[[A-Za-z_\ -]{3,}\]|\{[A-Za-z_\ -]{3,}\})
    | [a-z]{2,4}([-_][a-z\d]{2,5})*[-_]    # only the prefix of a token
    | ([A-Z][A-Z\d]*_)+(KEY|PASSWORD|SECRET|TOKEN)    # the name of a variable
    | .*(EXAMPLE|REDACTED).*    # as in the keys of AWS's manuals""",
    re.VERBOSE,
)
_FILLER = re.compile(r"(?i)(?<![^-_. ])x{3,}(?![^-_. ])|x{6,}|\*{4,}|\.{3}(?![a-z\d])|\*{3}$|…|(.)\1{7,}")
_SEQUENCES = (string.digits * 2, string.ascii_lowercase)
_MIN_SEQUENCE = 10
_NOUN = r"(?:code|credentials?|dsn|hash|id|key|pass(?:word|phrase)?|pat|pwd|salt|secret|string|token|ur[il]|webhook)"
_INSTRUCTION = re.compile(
    rf"""\b(?:your|(?:add|enter|generate|get|insert|paste|put|some|you)\b).*{_NOUN}\b | {_NOUN}\b.*\bhere$
    | \b(?:change|replace|fill)\ ?(?:me|this|it|in|with)\b | \b(?:placeholder|redacted|todo|tbd|fixme)\b
    | \b(?:demo|dummy|example|fake|sample)\b.*{_NOUN}\b | \bnot\ (?:a\ )?(?:real|set|used|needed)\b | ^your\ [a-z]+$""",
    re.VERBOSE,
)
_DEFAULT = re.compile(
    r"""( a | access | admin | api | app | auth | basic | change | client | database | db | default | demo | dev
        | development | disabled | dummy | elastic | enabled | example | fake | false | guest | here | in | insecure
        | it | jwt | key | local | localhost | long | mariadb | me | minio | mock | mongo | my | mysql | needed | none
        | not | null | oauth | ollama | only | optional | pass | passw[o0]rd | placeholder | postgres | postgresql
        | production | provided | rabbitmq | random | redis | replace | required | root | sample | secret | secure | sk
        | string | strong | super | test | testing | this | token | true | undefined | user | very | x | your
        | lmstudio )*
      (123(4(5(6(7(8(90?)?)?)?)?)?)?)?""",
    re.VERBOSE,
)
"""The words of common defaults, without separators."""
_DEFAULT_SEPARATOR = re.compile(r"[-_.!*$ ]+")
_MAX_DEFAULT = 100
_MAX_PLACEHOLDER = 500


def words_of(text: str) -> str:
    """Return the words and numbers of a name in any style, in lower case and with spaces between them."""
    return " ".join(_PIECE.findall(text)).lower()


def is_placeholder(value: str, name: str = "") -> bool:
    """Return whether a value only stands for a secret, or is a default that anyone would guess."""
    if len(value) > _MAX_PLACEHOLDER:
        return False
    stem = _CHUNK.sub(lambda chunk: "" if _is_sequence(chunk[0]) else chunk[0], value)
    if _TEMPLATE.fullmatch(stem) or _is_default(stem, name):
        return True

    rest = _FILLER.sub(" ", value)
    is_marked = rest != value or bool(_INSTRUCTION.search(words_of(value)))
    return is_marked and not is_random(rest)


def _is_default(value: str, name: str) -> bool:
    """The words of the name add nothing to a value, as in `NEO4J_PASSWORD=neo4j_password`."""
    of_name = _DEFAULT_SEPARATOR.split(name.lower())
    rest = "".join(word for word in _DEFAULT_SEPARATOR.split(value.lower()) if word not in of_name)
    return len(rest) <= _MAX_DEFAULT and bool(_DEFAULT.fullmatch(rest))


def _is_sequence(chunk: str) -> bool:
    """Return whether it only counts, as `1234567890abcdef` does."""
    pieces = words_of(chunk).split() if len(chunk) >= _MIN_SEQUENCE else []
    return bool(pieces) and all(len(piece) > 2 and any(piece in each for each in _SEQUENCES) for piece in pieces)


def is_random(value: str) -> bool:
    """Return whether a value, or an item of a list, looks generated, and not composed of words and numbers."""
    items = _TIME.sub(" ", value).split()
    items = [part for item in items for part in (_ITEM.findall(item) if _LIST.fullmatch(item) else [item])]
    return any(map(_is_random_item, items))


def _is_random_item(item: str) -> bool:
    chunks = _CHUNK.findall(item)
    if any(map(_HEX.fullmatch, (*chunks, *_HEX_RUN.findall(item)))):
        return True
    if any(map(_is_random_chunk, chunks)):  # it may follow a readable prefix
        return True
    if _NOTATION.search(item):
        return False

    # Symbols cut a generated password into chunks that are too short to judge.
    symbols = {char for char in item if char in string.punctuation} - _SEPARATORS
    oddities = [True] * len(symbols)
    for chunk in chunks:
        is_plain = len(symbols) < 2 and _PLAIN.fullmatch(chunk)
        oddities += [False] * (len(chunk) // 3 + 1) if is_plain else _oddities(chunk)
    return _is_odd(oddities, 0.45)


def _is_random_chunk(chunk: str) -> bool:
    if chunk.isdigit():
        return len(chunk) > _MAX_DIGITS
    if len(chunk) < 10 or _PLAIN.fullmatch(chunk):
        return False

    is_long_mixture = len(chunk) >= 16 and not (chunk.isalpha() and chunk.islower())
    return _is_odd(_oddities(chunk), 0.33 if is_long_mixture else 0.45)


def _oddities(chunk: str) -> list[bool]:
    """Tell for each two neighbours, other than those within a number, whether they would be unusual in a name."""
    pieces = _PIECE.findall(chunk)
    letters = (piece.lower() for piece in pieces if piece.isalpha())
    within = [first + second not in _COMMON_PAIRS for piece in letters for first, second in pairwise(piece)]
    is_word = [len(piece) >= 3 and piece.isalpha() for piece in pieces]
    return within + [not (first and second) for first, second in pairwise(is_word)]


def _is_odd(oddities: list[bool], share: float) -> bool:
    """About a tenth of the pairs in names are odd, and about seven tenths of those in keys."""
    return sum(oddities) >= max(_MIN_ODD, share * len(oddities))
