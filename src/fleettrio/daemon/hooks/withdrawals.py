"""Tell a model of its withdrawn tasks (`core.tasks.withdrawals`) when it runs without a new frame. No I/O.

1. A hook's output names them, unless the prompt or the output has a frame that does.
2. Output can be lost with its prompt. It counts as read once the model has responded in that turn, and is repeated in
   any other, or after a restart.
3. A conversation that starts empty needs no withdrawal.
"""

from fleettrio.daemon.hooks.turn_tracker import Step
from fleettrio.ids import MsgId, short_id
from fleettrio.integrations.harnesses.dialect import EventType, HookEvent
from fleettrio.transports.nonces import carries_frame, new_nonce
from fleettrio.transports.text.digest import withdrawn as framed
from fleettrio.transports.text.frame import withdrawal


class WithdrawalNotes:
    """What the hooks of one agent have told its model."""

    def __init__(self) -> None:
        self._told: tuple[MsgId, ...] = ()
        self._turn = ""
        self.has_other_work = True
        """Whether a prompt since the last completed turn may have been anything but a fleet message."""

    def observe(self, event: HookEvent, step: Step, withdrawn: tuple[MsgId, ...]) -> tuple[MsgId, ...]:
        """Apply an event that is not late, and return the withdrawals that need not be repeated."""
        is_empty = event.kind is EventType.SESSION_STARTED and event.is_new
        if event.kind is EventType.TURN_ENDED or is_empty:
            self.has_other_work = False
        elif event.kind is EventType.PROMPT and not event.is_resumption:
            self.has_other_work = self.has_other_work or not carries_frame(event.prompt)
        if self._told and step.turn == self._turn and event.kind in (EventType.TOOL_USE, EventType.TURN_ENDED):
            read, self._told = self._told, ()
            return read
        return withdrawn if is_empty else ()

    def added_to(self, text: str, event: HookEvent, step: Step, withdrawn: tuple[MsgId, ...]) -> str:
        """Return a hook's output with the withdrawal first. At the end of a turn, that alone would continue it."""
        shorts = [*map(short_id, withdrawn)]
        is_named = any(withdrawal(shorts) in each for each in (event.prompt, text))
        if is_named or (event.kind is EventType.TURN_ENDED and not text):
            return text
        if event.kind is not EventType.SESSION_STARTED and not step.is_queued:
            self._told, self._turn = withdrawn, step.turn
        return "\n\n".join(filter(None, (framed(shorts, new_nonce()), text)))

    def output_lost(self) -> None:
        """Forget the latest withdrawal: the hook gave up before it could print it."""
        self._told = ()
