"""The note for a message whose drift check failed, so that a missing note always means that no drift was found."""

from fleettrio.core.model.drift import Drift


def unchecked(problem: str, known: Drift | None = None) -> Drift:
    """Describe a failed check. Only what it had found before it failed, `known`, can make the message stale."""
    if known is None:
        return Drift(f"not checked ({problem})", is_stale=False)
    return Drift(f"{known.note} · files not checked ({problem})", known.is_stale)
