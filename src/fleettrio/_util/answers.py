"""The size limit of an agent's answer, and the marks that show where text is missing.

`fleettrio-hook` imports this module, so it has no imports.
"""

MAX_BODY_BYTES = 1024 * 1024
"""The highest body limit that a host can set. No answer is cut below this size before it becomes a reply."""
MIN_BODY_BYTES, DEFAULT_BODY_BYTES = 1024, 256 * 1024
ANSWER_FILE = "answer.txt"
"""The name of the attachment that holds an answer which is too long for a body."""
OUTPUT_LIMIT = "the model reached its output limit (max_tokens)"


def omission(what: str) -> str:
    """Return the paragraph that stands in for a missing part of an answer."""
    return f"\n\n[incomplete: {what}]\n\n"


def has_omission(answer: bytes) -> bool:
    """Return whether a line of an answer is such a mark."""
    return b"\n[incomplete: " in b"\n" + answer


def lacks_part(reply: bytes, *, is_auto: bool) -> bool:
    """Return whether a reply is incomplete. An explicit one is marked only at its end, and may quote marks before."""
    if not has_omission(reply):
        return False
    return is_auto or (reply.rstrip().endswith(b"]") and has_omission(reply.rstrip().rpartition(b"\n")[2]))


def fit_answer(answer: bytes, limit: int) -> bytes:
    """Return a UTF-8 answer whole if it has at most `limit` bytes, and otherwise its beginning and a mark."""
    if len(answer) <= limit:
        return answer
    return cut_answer(answer, limit, f"the rest of the answer exceeds the limit of {limit} bytes; ask for it as a file")


def cut_answer(answer: bytes, limit: int, why: str) -> bytes:
    """Return the beginning of a UTF-8 answer and a mark, in at most `limit` bytes."""
    mark = omission(why).encode()
    return answer[: limit - len(mark)].decode("utf-8", "ignore").encode() + mark


def is_cut_from(cut: bytes, answer: bytes) -> bool:
    """Return whether `cut` is what `fit_answer` makes of `answer` at the limit that its mark names."""
    limit = cut.rpartition(b" exceeds the limit of ")[2].partition(b" ")[0][:20]
    return limit.isdigit() and fit_answer(answer, int(limit)) == cut


def shorten(text: str, limit: int) -> str:
    """Return `text` in at most `limit` characters. If it is cut, it ends with an ellipsis."""
    return text if len(text) <= limit else text[: limit - 1] + "…"
