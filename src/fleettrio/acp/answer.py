"""Assemble the answer of one turn from an ACP program's updates.

Invariants:
1. The answer is the turn's last text: what follows the start of its last tool call, or else what precedes that.
2. Only the start of a call ends a text, and not even that within one message. No other update discards any.
3. The text is not altered. Whatever cannot be passed on is marked.
"""

from fleettrio._util.answers import MAX_BODY_BYTES, omission
from fleettrio.acp.connection import Json, as_object


class Answer:
    """The text of a turn so far. `earlier_id` is the id of the previous turn's last message, which may still grow."""

    def __init__(self, earlier_id: object = None) -> None:
        self._earlier_id = earlier_id
        self.message_id: object = None
        """The id of the latest message, if the program gives ids."""
        self.is_before_call = False
        """Whether a tool call has started since the latest text."""
        self.has_earlier_text = False
        """Whether a chunk was left out because it belongs to the previous turn."""
        self._parts: list[str] = []
        self._size = 0
        self._blank = ""
        """White space after a call, which does not yet replace the text before it."""

    @property
    def text(self) -> str:
        """The answer, or "" if it is blank. Beyond `MAX_BODY_BYTES`, only enough is kept to show that it is longer."""
        text = "".join(self._parts).encode("utf-16", "surrogatepass").decode("utf-16", "replace")  # join split pairs
        return text if text.strip() else ""

    def on_call(self) -> None:
        """Record that the agent has started a tool call."""
        self.is_before_call, self._blank = True, ""

    def add(self, text: str, message_id: object = None) -> None:
        """Append a chunk of a message."""
        is_same = bool(message_id) and message_id == self.message_id
        is_next = bool(message_id) and not is_same
        if is_next and message_id == self._earlier_id and self.message_id:
            self.has_earlier_text = True
            return
        if self.is_before_call and not is_same and not text.strip():
            self._blank = (self._blank + text)[:MAX_BODY_BYTES]
            return
        was_late = is_next and self._earlier_id is not None and self.message_id == self._earlier_id
        self.has_earlier_text |= was_late
        if was_late or (self.is_before_call and not is_same):
            self._parts, self._size, text = [], 0, self._blank + text
        elif is_next and self._parts and not "".join(self._parts[-2:]).endswith("\n\n"):
            text = f"\n\n{text}"
        self.is_before_call, self._blank, self.message_id = False, "", message_id or self.message_id
        if text := text[: MAX_BODY_BYTES + 1 - self._size]:
            self._parts.append(text)
            self._size += len(text)


def text_of(block: Json) -> str:
    """Return a content block as text."""
    match block:
        case {"text": str(text)}:
            return text
        case {"type": "resource_link", "uri": str(uri)}:
            return f"[{block.get('name') or uri}]({uri})"
        case {"type": "resource", "resource": {"text": str(text), "uri": uri}}:
            return f"\n\n{uri}:\n{text}\n\n"
    source = as_object(block.get("resource")) or block
    about = " ".join(str(word) for word in (source.get("mimeType") or block.get("type"), source.get("uri")) if word)
    return omission(f"content that is not text was left out: {about or 'unknown type'}")
