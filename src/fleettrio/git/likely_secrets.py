"""Decide which files and values are likely secrets, for attachments and for runs.

The rules catch accidents and simple requests. They cannot recognise a secret that was encoded or compressed.
Each rule for files returns why a file is a likely secret, or an empty string.
"""

import contextlib
import os
import re
from collections.abc import Iterable
from pathlib import PurePath

from fleettrio._util.transfers import FileError
from fleettrio.config.paths import Paths
from fleettrio.git.value_shapes import is_placeholder, is_random, words_of

OVERLAP = 1024
"""The bytes of the previous piece that `by_content` needs when a file is checked in pieces."""
SHORTEST = 6
"""The length from which a value can be a secret."""
LONG = 12
"""The length from which a value is unlikely to occur by chance."""
PLAINTEXT = "it is the plaintext of a file that a git filter may encrypt"

_TEMPLATE = re.compile(r".*\.(dist|example|sample|template)|(example|sample|template)\.(env|tfvars)")
_CREDENTIAL_FILE = re.compile(
    r"""(.*\.)?env | \.env[._-].* | \.envrc | [._]netrc | \.(pgpass|pypirc|htpasswd|git-credentials|my\.cnf|s3cfg)
    | id_(rsa|dsa|ecdsa|ed25519)(_sk)? | kubeconfig | .*\.(key|p12|pfx|jks|keystore|kdbx|keytab|tfstate(\.backup)?)
    | (.*[._])?(secret|credential)s?(\.(cfg|conf|csv|ini|json|properties|toml|txt|xml|ya?ml))?
    | (.*[._-])?(password|token) | (passwords?|token)\.(json|txt) | .*\.tfvars(\.json)?""",
    re.VERBOSE | re.DOTALL,
)
_CREDENTIAL_FOLDERS = frozenset({".aws", ".azure", ".gnupg", ".kube", ".password-store", ".secrets", ".ssh"})
_ORDINARY_HIDDEN = re.compile(
    r"""\.git(attributes|hub|keep|lab|lab-ci\.yml|modules) | \.[a-z]*ignore | \.[a-z]+-version | \.(eslint|prettier)rc.*
    | \.(build|circleci|clang-format|editorconfig|nox|pre-commit-config\.yaml|tox)
    | \.env\.(dist|example|sample|template)""",
    re.VERBOSE,
)
_PLAIN_FILTER = re.compile(r"lfs|annex|fat|.*(ipynb|jupyter|nbstrip).*")
# Each pattern starts with a literal, which makes the search many times faster than one for their alternation.
_CONTENTS = {
    "a private key": (
        rb"PRIVATE KEY(?: BLOCK)?-----[^-]{0,120}?(?:[A-Za-z0-9+/]{40}|Proc-Type:)",
        rb"PuTTY-User-Key-File-\d: ",
        rb"AGE-SECRET-KEY-1[0-9A-Z]{58}",
        rb"\0GITCRYPTKEY\0",
    ),
    "an access token": (
        rb"gh[opsur]_[A-Za-z0-9]{36}",
        rb"github_pat_\w{60}",
        rb"glpat-[\w-]{20}",
        rb"sk-(?:ant|proj|svcacct)-[\w-]{60}",
        rb"xox[abp]-\d{8,}-[\w-]{20}",
        rb"_authToken=[\w-]{30}",
        rb"aws_secret_access_key *= *[A-Za-z0-9+/]{40}",
        rb"AWS_SECRET_ACCESS_KEY=[\"']?[A-Za-z0-9+/]{40}",
    ),
    "a password in a URL": (
        # Placeholders and the logins of local test servers are common in source code.
        rb"""(?x) :// ([\w.%+@-]{0,100}) :
        (?! \1@ | \$[A-Za-z_] | %\w+%@ | [*.xX]+@
          | (?i: [a-z_-]{0,30} (?:pass|pwd|secret|token|key|change|example|test|redacted) [a-z_-]{0,30} ) @ )
        [\w.~%!$&*+=^#?-]{6,200} @ (?! (?:localhost|127\.0\.0\.1) (?![\w.-]) | \[::1] ) [\w\[]""",
    ),
    "a fleettrio key, token or invitation": (
        rb'seed(?:": ?"[0-9a-f]{64}"|(?<=\nseed) [0-9a-f]{64}\n)',
        rb"FLEETTRIO_TOKEN=[\"']?[\w-]{43}",
        rb"ft-invite-1:[A-Za-z0-9]{60}",
    ),
}
_PATTERNS = [(re.compile(pattern), what) for what, patterns in _CONTENTS.items() for pattern in patterns]

_NAMES_SECRET = re.compile(
    r"""( \b(pass|dbpass|pwd?|pat|psk|credentials?|mnemonic|passcode|pepper|salt) | passw(or)?d | pass\ ?phrase
        | secret | token | webhook | (\w\ |api|access|secret|private) key )
    (\ (\d+|admin|base|db|dev|live|new|old|prod|production|root|staging|test))* $""",
    re.VERBOSE,
)
_QUALIFIES_SECRET = re.compile(r"(\bpass|\bpwd|passw(or)?d|passphrase|secret|secret key|token|api ?key)(s| \w+)$")
"""Names such as `DB_PASSWORD_READER`."""
_MENTIONS_SECRET = re.compile(r"\b(pass|pwd|keys?)\b|(passw(or)?d|secret|token|apikey)s?\b|\b(auth|basic|bearer|sig)$")
_NAMES_SETTING = re.compile(
    r"""\b(cache|config|foreign|group|hot|idempotency|object|partition|primary|project|public|publishable|routing|row
        | sort)\ key | \b(max|min)\b | \bkey\ id$
    | \b(alg|algorithm|audience|backend|bucket|class|cmd|collection|column|command|cookie\ name|database|dir|directory
        | domain|driver|email|encoding|endpoint|env|expiration|expiry|field|file|format|hasher|header|helper|host(name)?
        | issuer|label|lang|length|level|lifetime|limit|locale|location|manager|message|method|mode|model|name
        | namespace|param|path|pattern|policy|prefix|project|prompt|providers?|queue|regex|region|route|rules?|schedule
        | scheme|scopes?|size|source|storage|store|strategy|subject|table|template|timeout|timezone|topic|ttl|type|tz
        | user(name)?|version)$""",
    re.VERBOSE,
)
_NAMES_SIGNER = re.compile(r"\b(gpg|pgp|gnupg|debsign)|^signingkey$")
_KEY_ID = re.compile(r"(0x)?([\dA-F]{8}|[\dA-F]{16}|[\dA-F]{40})!?")
_EMAIL = re.compile(r"([^<>]+ <)?[\w.+-]+@([a-z\d-]+\.)+[a-z]{2,}>?")
_WORDS = re.compile(r"[\W_]*+(?:(?:[A-Za-z]{1,15}+|\d++[a-z]{0,7}+)(?:[\W_]++|$))+")
_URL = re.compile(r"[A-Za-z][\w+.:-]{0,40}://(?:(?P<user>[^\s/@:]*):(?P<password>\S*)@)?(?P<place>\S*)")
_REMOTE_PATH = re.compile(r"(?!localhost\b|127\.0\.0\.1\b)[^/]+/(.+)")
_NO_SECRET = re.compile(
    r"""-----[A-Z0-9 ]+----- | (key::)?(ssh|ecdsa|sk)-[\w@.-]+\ AAAA.*    # marks and public keys
    | (~|\.\.?|\$\w+|\$\{\w+\}|/[A-Z]?[a-z]{2,})/.* | /[a-z]+    # paths
    | [\w./-]+\.(asc|crt|csv|gpg|jks|json|key|p12|pem|pub|txt)
    | \d{1,3}0{3,} | (?s: .*[\0\n].* )    # round numbers, and what is not a line of text""",
    re.VERBOSE,
)


def by_name(path: PurePath) -> str:
    """Judge a file by its absolute path, whether or not git tracks it."""
    *folders, name = (part.casefold() for part in path.parts)
    if _CREDENTIAL_FOLDERS.intersection(folders):
        return "it is in a folder for credentials"
    is_credential = _CREDENTIAL_FILE.fullmatch(name) and not _TEMPLATE.fullmatch(name)
    return "its name is that of a credential file" if is_credential else ""


def by_place(path: PurePath) -> str:
    """Judge a file that git does not track by its path below the working directory."""
    is_hidden = any(part.startswith(".") and not _ORDINARY_HIDDEN.fullmatch(part) for part in path.parts)
    return "it is hidden or in a hidden folder, and git does not track it" if is_hidden else ""


def by_content(data: bytes, tokens: Iterable[bytes]) -> str:
    """Judge a file by its bytes. `tokens` is the result of `own_tokens`."""
    if any(token in data for token in tokens):
        return "it contains a fleettrio token or a secret of the environment"
    return next((f"it contains {what}" for pattern, what in _PATTERNS if pattern.search(data)), "")


def is_secret(name: str, value: str, *, is_private: bool = False) -> bool:
    """Judge the value of a variable or a setting. In a file that `is_private`, a random value needs no telling name."""
    if len(value) < SHORTEST or _NO_SECRET.fullmatch(value):
        return False
    words = words_of(name)
    if url := _URL.fullmatch(value):
        return _is_secret_url(words, url)
    if is_placeholder(value, name) or _is_key_id(words, value):
        return False
    if _EMAIL.fullmatch(value) and not words.endswith(("pass", "passwd", "password", "pwd")):
        return False
    if by_content(os.fsencode(value), ()):
        return True

    is_long = is_private and len(value) >= LONG
    if is_long and is_random(value):
        return True
    if _NAMES_SETTING.search(words):
        return False
    if name == "KEY" or _NAMES_SECRET.search(words):
        return True
    if not _WORDS.fullmatch(value):
        return bool(_MENTIONS_SECRET.search(words))

    is_place = re.search(r"[/.:]", value)  # such as a relative path, a host or a module
    return is_long and not is_place and bool(_QUALIFIES_SECRET.search(words))


def _is_secret_url(words: str, url: re.Match[str]) -> bool:
    if password := url["password"]:
        return password != url["user"] and not (_NO_SECRET.fullmatch(password) or is_placeholder(password))

    is_hook = "webhook" in words or ("hook" in url[0] and not _WORDS.fullmatch(url[0]))
    path = _REMOTE_PATH.match(url["place"])
    return bool(is_hook and path and not is_placeholder(path[1].rstrip("/").rpartition("/")[2]))


def _is_key_id(words: str, value: str) -> bool:
    """A key's id is public. In lower case and under a name such as `SIGNING_KEY`, it may be the key itself."""
    if not words.endswith("key"):
        return False
    if _NAMES_SIGNER.search(words):
        return bool(_KEY_ID.fullmatch(value.upper().replace("0X", "0x")))
    return words.endswith("signing key") and bool(_KEY_ID.fullmatch(value))


def occurrences(secret: bytes) -> re.Pattern[bytes]:
    """Return a pattern for a secret value. A short word or number does not count as a part of a longer one."""
    literal = re.escape(secret)
    if len(secret) >= LONG or not re.fullmatch(rb"[A-Za-z]+|[0-9a-f]+", secret):
        return re.compile(literal)
    return re.compile(rb"%b(?:(?<![^\W_]%b)|(?<=\\[nrt]%b))(?![^\W_])" % (literal, literal, literal))


def may_encrypt(git_filter: str) -> bool:
    """Return whether a git filter may keep a file's contents out of the repository for secrecy."""
    return bool(git_filter) and not _PLAIN_FILTER.fullmatch(git_filter)


def own_tokens(home: Paths) -> list[bytes]:
    """Return the secrets of the caller's environment and, unless a sandbox hides it, the operator's token.

    Short values are left out, because an attachment has no base that could show them to be public.
    """
    tokens = [os.fsencode(value) for name, value in os.environ.items() if len(value) >= LONG and is_secret(name, value)]
    tokens.append(os.environb.get(b"FLEETTRIO_TOKEN", b""))
    with contextlib.suppress(OSError):
        tokens.append(home.token_file.read_bytes().strip())
    return [token for token in tokens if token]


def secret_error(subject: str, why: str, option: str, otherwise: str) -> FileError:
    """Return the refusal of a likely secret. `option` attaches it on the command line."""
    text = f"cannot attach {subject}: {why}, and this tool sends no likely secret; nothing was sent"
    hint = (
        f"{otherwise}, or ask the user; do not copy, rename or quote the secret. If the user agrees, run"
        f" `fleettrio send` or `fleettrio reply` with `{option}` in a shell, where your client's permissions apply"
    )
    return FileError(text, reason="file-secret", hint=hint)
