"""Read what Claude Code's transcript says about an API error, and recognise its continuation after a usage limit.

At a usage limit it stops calling the model for notifications, which include the waiting hook's messages. Their prompt
hook runs, but nothing reports the end of their turn.
"""

import math
import re
from collections.abc import Mapping
from typing import Any

import msgspec

from fleettrio.core.model.outage import USAGE_LIMIT, Outage
from fleettrio.integrations.harnesses.final_message import is_own, records_before, text_of
from fleettrio.integrations.harnesses.outages import classify
from fleettrio.integrations.harnesses.reports import Report
from fleettrio.integrations.harnesses.stream_errors import rejected_until_ms

_RESUMPTION = r"(?:Your claude\.ai usage [^.]*|You can continue now)\. Continue the task you were working on when the "
_WILL_RESUME = "set to continue automatically"


def is_resumption(prompt: str) -> bool:
    """Return whether Claude Code has submitted this prompt itself. No field tells it from the user's."""
    return re.match(_RESUMPTION, prompt) is not None


def with_reset(transcript: bytes, until: float, outage: Outage) -> Outage | None:
    """Complete the usage limit that a hook reported at the Unix time `until`. Return None if the transcript lags."""
    last = next((record for record in records_before(transcript, until) if is_own(record, "assistant")), None)
    return (_outage(last, transcript, until) or outage) if last and text_of(last) == outage.text else None


def with_error(transcript: bytes, end: Report) -> Report:
    """Correct the end of a turn that no hook has reported, if an error has caused it rather than an interrupt."""
    has_prompt = False
    for record in records_before(transcript, math.inf):
        if is_own(record, "user"):
            if not has_prompt and not text_of(record).startswith("<task-notification>"):
                break
            has_prompt = True
        elif is_own(record, "assistant"):
            outage = _outage(record, transcript, math.inf)
            if record.get("isApiErrorMessage") and (not has_prompt or rejected_until_ms(record.get("quotaLimits"))):
                return msgspec.structs.replace(end, how="error", problem=text_of(record), outage=outage)
            break
    return end


def _outage(error: Mapping[str, Any], transcript: bytes, until: float) -> Outage | None:
    until_ms = rejected_until_ms(error.get("quotaLimits"))
    outage = classify(text_of(error), code=str(error["error"]), until_ms=until_ms) if "error" in error else None
    if outage and outage.reason == USAGE_LIMIT and _will_resume(transcript, until):
        return msgspec.structs.replace(outage, resumes=True)
    return outage


def _will_resume(transcript: bytes, until: float) -> bool:
    """Return whether it has announced that since the model's last response. It does not for a distant reset."""
    for record in records_before(transcript, until):
        if record.get("type") == "system" and _WILL_RESUME in str(record.get("content")):
            return True
        if is_own(record, "assistant") and not record.get("isApiErrorMessage"):
            break
    return False
