"""The sanitiser that makes untrusted text safe to show to an agent, in a terminal or in a log.

The steps run in this order, and each relies on the previous ones:

1. Decode bytes as UTF-8, replacing invalid sequences with U+FFFD. The sanitiser never raises.
2. Convert CRLF and lone CR to LF.
3. Remove code points that control a terminal, change the text direction or hide text (`REMOVED`, `REMOVED_ASTRAL`).
4. Keep joiners and variation selectors, which carry meaning, but at most two in a row. Longer runs only serve to hide
   data.
5. Insert a visible `·` after the opening bracket of the control tags of harnesses and models, including their
   full-width and entity spellings. Generics, includes, comparisons, mail addresses and ordinary XML or JSX elements are
   left alone.
6. Strip trailing newlines.

Only the displayed text changes, never the stored and signed body. `changes` reports the difference.
"""

import re
import unicodedata
from typing import Any

MARK = "·"
BODY_MARK = "│ "
"""The prefix that distinguishes the lines of a message body from the lines around them."""

REMOVED = (
    "\x00-\x08\x0b-\x1f\x7f-\x9f"  # C0 except TAB and LF; DEL; C1
    "\xad\u180e\u200b\ufeff"  # invisible: soft hyphen, Mongolian separator, zero width space, byte order mark
    "\u2028-\u202e\u2060-\u206f"  # line separators, embeddings, overrides, isolates, invisible operators
    "\ufff9-\ufffb\ufdd0-\ufdef\ufffe\uffff"  # interlinear, noncharacters
)
REMOVED_ASTRAL = "\U0001d173-\U0001d17a\U000e0000-\U000e007f" + "".join(  # musical controls, tag characters
    f"{chr(plane * 0x10000 + 0xFFFE)}{chr(plane * 0x10000 + 0xFFFF)}" for plane in range(1, 17)
)
"""Removed code points above U+FFFF. They are handled separately because they are rare and slow to match."""
JOINERS = "\u200c-\u200f\u180b-\u180d\u180f\ufe00-\ufe0f\U000e0100-\U000e01ef"
INVISIBLE = JOINERS + "\u034f\u115f\u1160\u17b4\u17b5\u3164\uffa0"
"""Invisible characters. They are ignored in tag names, because a reader would not notice them there."""

_PLAIN = bytes(set(b"\t\n") | set(range(0x20, 0x7F)) - set(b"<&["))
"""ASCII bytes that only the last step can affect."""
_CONTROLS = bytes(set(range(0x20)) - set(b"\t\n") | {0x7F})
_BMP_BYTES = bytes(range(0xF0))
"""All bytes except the UTF-8 lead bytes of code points above U+FFFF."""
_removed, _removed_astral = re.compile(f"[{REMOVED}]+"), re.compile(f"[{REMOVED_ASTRAL}]+")
_surrogates = re.compile("[\ud800-\udfff]")
_joiner_run = re.compile(f"([{JOINERS}]{{2}})[{JOINERS}]+")
_instruction_mark = re.compile(r"([\[［])(?=\s{0,4}[/／]?\s{0,4}INST\s{0,4}[\]］])")
_unprintable = re.compile(rb"[^\t\n -\[\]-~]|\n\Z")
_dashes = re.compile("[_‐-―−]")
_invisible = re.compile(f"[{INVISIBLE}]")
_bracket = re.compile(r"[\[［]")
_own_notice = re.compile(r"(fleettrio)(: message\b)", re.IGNORECASE)

# Few texts contain a tag, so these patterns are compiled on first use rather than by every command at start-up.
_TAG = (
    r"<(?:(?<=  <)|(?<=\t<))system>[\w.-]{1,20}(?: [\w.-]{1,20})?</system>|"  # Maven: <system>GitHub Issues</system>
    r"(?P<bracket>[<＜﹤‹〈〈&](?:(?<!&)|(?<=&)(?:amp;)*(?:lt|LT|#0*60|#[xX]0*3[cC]);?))"
    rf"(?P<gap>[\s/／{INVISIBLE}]*)"
    rf"(?P<name>[|｜][\w▁{INVISIBLE}]{{1,80}}[|｜](?=[>＞&])|[\w{INVISIBLE}:.\-－‐-―−]{{1,80}})"
)
_TAG_END = rf"[\s/／{INVISIBLE}]*(?:[>＞﹥›\u232a\u3009]|&(?:amp;)*(?:gt|GT|#))|\s+[\w-]+\s*=\s*[\"']"
_CONTROL_TAG = r"""(?x)
    # Models and chat templates
      antml:[a-z-]+ | (?:function|tool)-(?:calls?|results?|use|response|output)
    # Claude Code
    | system-(?:note|message|prompt|instructions?|notification|warning|update)
    | user-(?:prompt|message|query|claude-md|memory-[a-z]+) | claude-md | cc-(?:memory|automode-permissions)
    | (?:user-prompt-submit|session-start|(?:pre|post)-tool-use|stop)-hook
    | command-(?:name|message|args|contents) | local-command-[a-z-]+ | bash-(?:input|stdout|stderr|output|exit-code)
    | task-(?:notification|id|result|summary) | tool-use-(?:id|error) | coordinator-task | subagent-hand-back
    | (?:agent|teammate|peer|cross-session|non-user)-message | (?:sub)?agent-notification
    | (?:pasted|untrusted)-content | (?:persisted|truncated|interrupted)-output | additional-context | end-conversation
    | ide-(?:selection|opened-file) | new-diagnostics | sandbox-violations | mcp-(?:resource|server-note)
    | browser-instruction | previous-conversation | webhook-payload
    # Codex
    | (?:user|(?:managed-)?developer|model|(?:catalog-)?apps|plugins|skills|environments|permissions|mcp)-instructions
    | environment-(?:context|details) | startup-context | hook-prompt | turn-aborted | permission-profile
    | user-(?:action|shell-command|verification-notice) | send-user-message-question-reply | untrusted-objective
    | codex-(?:delegation|internal-context) | (?:collaboration|persistent|multi-agent)-mode | multi-agent-role
    | model-switch | context-window-(?:guidance|reminder) | current-time-reminder | content-filter-guidance
    | realtime-(?:conversation|delegation) | side-conversation | agent-message-board-notification
    | guardian-(?:context-omission|sync-review|tool-descriptions)
    # Copilot CLI
    | current-datetime
    # opencode
    | available-(?:skills|references) | skill-content | shell-metadata
    | conversation-checkpoint | prior-summary | recent-context
    """
"""Compound names, matched in any case and with `-` or `_`."""
_CONTROL_WORDS = {
    **dict.fromkeys(("assistant", "human", "thinking", "think", "invoke"), _TAG_END),
    **dict.fromkeys(("SYSTEM", "ASSISTANT", "HUMAN", "SYS", "INSTRUCTIONS"), _TAG_END),
    "system": rf"(?!\s+(?:systemId|uri)=)(?:{_TAG_END})",  # not an XML catalog entry
    "channel": r"\s+source\s*=",
    "permissions": r"\s+instructions\b",
}
"""Ordinary words are control tags only in this case (`<System>` is a type) and when followed by this pattern."""


def clean(data: bytes | str) -> str:
    """Return `data` as text that is safe to display. This is idempotent and takes linear time."""
    raw = data.encode() if isinstance(data, str) and data.isascii() else data
    if isinstance(raw, bytes) and not raw.translate(None, _PLAIN):
        return raw.decode("ascii").rstrip("\n")
    return _sanitise(data)[0]


def clean_strings(value: Any) -> Any:
    """Sanitise every string in a decoded response, since another host may not have."""
    if isinstance(value, dict):
        return {name: clean_strings(item) for name, item in value.items()}
    if isinstance(value, list | tuple):
        return [clean_strings(item) for item in value]
    return clean(value) if isinstance(value, str) else value


def changes(data: bytes | str) -> list[str]:
    """Describe each way in which `clean` alters `data`, apart from dropping one final newline."""
    return clean_with_changes(data)[1]


def clean_with_changes(data: bytes | str) -> tuple[str, list[str]]:
    """Return the results of `clean` and `changes` from one pass."""
    if isinstance(data, bytes) and not data.translate(None, _PLAIN) and not data.endswith(b"\n\n"):
        return data.decode("ascii").rstrip("\n"), []
    return _sanitise(data)


def escape(data: bytes) -> str:
    """Encode `data` losslessly as text that `clean` leaves unchanged, using `\\xNN` escapes (also for backslashes)."""
    text = _unprintable.sub(lambda found: b"\\x%02x" % found[0][0], data).decode("ascii")
    return re.sub(f"(.){MARK}", lambda found: f"\\x{ord(found[1]):02x}", clean(text.replace("&", "\\x26")))


def spelled_out(code: str) -> str:
    """Replace the characters that a reviewer of `code` would not see, or that `clean` removes, with their escapes."""

    def spell(found: re.Match[str]) -> str:
        return found[0] if found[0].isprintable() and not _invisible.match(found[0]) else ascii(found[0])[1:-1]

    return re.sub(r"[^\t\n -~]", spell, code.replace("\r\n", "\n"))


def _sanitise(data: bytes | str) -> tuple[str, list[str]]:
    decoded = data.decode("utf-8", "replace") if isinstance(data, bytes) else _surrogates.sub("\ufffd", data)
    unix = decoded.replace("\r\n", "\n").replace("\r", "\n")
    visible = _without_removed(unix)
    if not visible.isascii():
        visible = _joiner_run.sub(lambda found: found[1], visible)
    inert = _instruction_mark.sub(lambda found: found[1] + MARK, re.sub(_TAG, _neutralise_tag, visible))
    text = inert.rstrip("\n")
    applied = {
        "invalid UTF-8 replaced": data != (decoded.encode() if isinstance(data, bytes) else decoded),
        "CR or CRLF shown as LF": unix != decoded,
        "control or invisible characters removed": visible != unix,
        f"'{MARK}' inserted into harness control tags": inert != visible,
        "final blank lines removed": bool(text) and inert.endswith("\n\n"),
    }
    return text, [change for change, happened in applied.items() if happened]


def _without_removed(text: str) -> str:
    """Apply step 3. Most text is printable once ASCII controls are removed, and can skip the slower patterns."""
    data = text.encode().translate(None, _CONTROLS)
    text = data.decode()
    if text.replace("\n", "").replace("\t", "").isprintable():
        return text
    text = _removed.sub("", text)
    return _removed_astral.sub("", text) if data.translate(None, _BMP_BYTES) else text


def one_line(data: bytes | str, limit: int) -> str:
    """Sanitise `data` into one line of at most `limit` characters, for lists and logs.

    The result cannot be mistaken for a frame line. It ends with `…` if it was truncated.
    """
    if not data:
        return ""
    # Sanitise only the start, so that listing megabyte-sized bodies stays fast.
    head = data[: limit * 8 + 64]
    line = " ".join(clean_unframed(head).split())
    if len(line) > limit or len(head) < len(data):
        line = line[: max(0, limit - 1)].rstrip() + "…"
    return line


def error_line(data: bytes | str, limit: int) -> str:
    """Apply `one_line` to a program's error text, removing its colour codes whole."""
    text = data.decode("utf-8", "replace") if isinstance(data, bytes) else data
    return one_line(re.sub(r"\x1b\[[0-9;:]{0,40}[mK]", "", text), limit)


def clean_unframed(data: bytes | str) -> str:
    """Apply `clean`, and also neutralise text that imitates a frame line or a notice.

    Use this where body lines are shown without the `BODY_MARK` prefix.
    """
    text = _own_notice.sub(lambda found: found[1] + MARK + found[2], clean(data))
    return _bracket.sub(lambda found: found[0] + MARK * _begins_frame(text[found.end() : found.end() + 64]), text)


def _begins_frame(text: str) -> bool:
    if text.isascii():
        return text[:32].lstrip()[:9].lower() == "fleettrio"
    return unicodedata.normalize("NFKC", _invisible.sub("", text)).casefold().lstrip().startswith("fleettrio")


def _neutralise_tag(match: re.Match[str]) -> str:
    if not match["name"] or not _is_control_tag(match):
        return match[0]
    return f"{match['bracket']}{MARK}{match['gap']}{match['name']}"


def _is_control_tag(match: re.Match[str]) -> bool:
    name = unicodedata.normalize("NFKC", _invisible.sub("", match["name"])).strip("-.:")
    if name.startswith("|"):  # a chat template's control token
        return True
    if "/" in match["gap"] and name.startswith("system") and "system-reminder".startswith(name):  # may be truncated
        return True
    if name in _CONTROL_WORDS:
        return re.compile(_CONTROL_WORDS[name]).match(match.string, match.end()) is not None
    plain = _dashes.sub("-", name.casefold()).strip("-")
    if plain.startswith("system-reminder"):  # all three harnesses use it: match it whatever follows
        return True
    return re.fullmatch(_CONTROL_TAG, plain) is not None and not (name.isidentifier() and _is_comparison(match))


def _is_comparison(match: re.Match[str]) -> bool:
    """Recognise `n < tool_calls` and `i<tool_calls`."""
    before = match.string[max(0, match.start() - 1) : match.start()]
    is_operator = match["gap"].isspace() or (not match["gap"] and (before.isalnum() or before in (")", "]")))
    return is_operator and not re.compile(_TAG_END).match(match.string, match.end())
