"""Remember those of git's answers that cannot change, in bounded memory."""

import threading
from collections import OrderedDict
from collections.abc import Callable

_MAX_SIZE = 16 * 2**20
_ENTRY_SIZE = 500
"""The approximate cost of an entry's key and bookkeeping, in bytes."""


class Memory:
    """Answers by question, of which the least recently used are forgotten. Threads may share it."""

    def __init__(self, max_size: int = _MAX_SIZE) -> None:
        self._answers: OrderedDict[tuple[str, ...], str] = OrderedDict()
        self._room = max_size
        self._lock = threading.Lock()

    def recall(self, question: tuple[str, ...], ask: Callable[[], str]) -> str:
        """Return the remembered answer, or else call `ask` and remember its result."""
        with self._lock:
            if question in self._answers:
                self._answers.move_to_end(question)
                return self._answers[question]
        answer = ask()
        self.add(question, answer)
        return answer

    def add(self, question: tuple[str, ...], answer: str) -> None:
        with self._lock:
            if question not in self._answers:
                self._answers[question] = answer
                self._room -= _ENTRY_SIZE + len(answer)
            while self._room < 0:
                self._room += _ENTRY_SIZE + len(self._answers.popitem(last=False)[1])
