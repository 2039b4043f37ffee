"""Send numbered messages to a push agent, and compare what was confirmed with what was injected."""

import concurrent.futures
import re
import shlex
import threading
import time
from typing import Self

from fleettrio.client.connection import CallFailed
from fleettrio.errors import UNKNOWN
from fleettrio.schema import Send, SendResult
from fleettrio.testing.hosts import Host
from fleettrio.testing.waiting import wait_until

__all__ = ("SteadyTraffic",)

_INTERVAL_S = 0.05
_MAX_INTERVAL_S = 1.5


class SteadyTraffic:
    """A context manager that sends from the operator of `sender` to a new agent `name` on `recipient`.

    The traffic is at its full rate on entry and when `wait_flowing` returns, so inject faults then. Afterwards it slows
    down to spare the processor, unless the duration of an outage `is_measured`.
    """

    def __init__(self, sender: Host, recipient: Host, name: str, *, is_measured: bool = False) -> None:
        self._is_measured = is_measured
        self._interval_s = _INTERVAL_S
        self._sender = sender
        self._address = f"{name}@{recipient.name}"
        self._log = recipient.paths.state_dir / f"{name}.injected"
        self._log.touch()
        command = shlex.join(["/bin/sh", "-c", 'cat >> "$0"', str(self._log)])
        recipient.ok("attach", "--name", name, "--command", command)
        wait_until(f"{sender.name} knows {self._address}", lambda: sender.agent(self._address))
        self._exit_codes: list[int] = []
        self._stopping = threading.Event()
        self._thread = concurrent.futures.ThreadPoolExecutor(1)

    def __enter__(self) -> Self:
        self._sending = self._thread.submit(self._send)
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.shutdown()
        self._sending.result()

    def _send(self) -> None:
        sent_at = 0.0
        with self._sender.client() as client:
            while not self._stopping.wait(_INTERVAL_S):
                if time.monotonic() < sent_at + self._interval_s:
                    continue
                sent_at = time.monotonic()
                if not self._is_measured:
                    self._interval_s = min(1.5 * self._interval_s, _MAX_INTERVAL_S)
                body = f"number={len(self._exit_codes)};".encode()
                try:
                    result: SendResult = client.call("send", Send(to=[self._address], body=body, wants_reply=False))
                    self._exit_codes.append(result.messages[0].exit_code)
                except CallFailed as failure:
                    self._exit_codes.append(failure.exit_code)

    def _injected(self) -> list[int]:
        return [int(number) for number in re.findall(rb"number=(\d+);", self._log.read_bytes())]

    def _confirmed(self) -> list[int]:
        return [number for number, code in enumerate(self._exit_codes) if code == 0]

    def wait_flowing(self) -> float:
        """Wait until a message that is sent from now on has been injected, and return the seconds that this took."""
        began, current = time.monotonic(), len(self._exit_codes)
        wait_until(
            f"messages reach {self._address}",
            lambda: max(self._injected(), default=0) > current,
            is_measured=self._is_measured,
        )
        seconds = time.monotonic() - began
        if not self._is_measured:
            count = len(self._exit_codes)
            self._interval_s = _INTERVAL_S
            wait_until("more messages are in flight", lambda: len(self._exit_codes) >= count + 2)
        return seconds

    def violations(self) -> dict[str, list[int]]:
        """Return the numbers of the messages that broke each guarantee. Call this after the traffic has stopped."""
        confirmed = self._confirmed()
        wait_until("the last confirmed message is injected", lambda: confirmed[-1] in self._injected())
        injected = self._injected()
        arrived = [number for number in injected if self._exit_codes[number] == 0]
        found = {
            "lost": sorted(set(confirmed) - set(injected)),
            "injected twice": [number for number in injected if injected.count(number) > 1],
            "out of order": [number for number, due in zip(arrived, sorted(arrived), strict=True) if number != due],
            "injected despite failing": [number for number in injected if self._exit_codes[number] not in (0, UNKNOWN)],
        }
        return {name: numbers for name, numbers in found.items() if numbers}
