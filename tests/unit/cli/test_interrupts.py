"""Ctrl-C while results are being printed."""

import signal

import pytest

from fleettrio.cli.common.interrupts import deferred_interrupt


@pytest.fixture(autouse=True)
def default_handler():
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    assert signal.signal(signal.SIGINT, before) is signal.default_int_handler


def press(times, done):
    with deferred_interrupt():
        for number in range(times):
            signal.raise_signal(signal.SIGINT)
            done.append(number)


@pytest.mark.parametrize("times", [1, 2])
def test_only_the_first_interrupt_waits_for_the_block(times):
    done = []
    with pytest.raises(KeyboardInterrupt):
        press(times, done)
    assert done == [0]
