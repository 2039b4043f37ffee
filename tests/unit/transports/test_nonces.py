"""A prompt reported by a hook confirms only the delivery whose marker it contains."""

from fleettrio.transports.nonces import MAX_EXPECTED, PromptConfirmations, carries_frame
from fleettrio.transports.text.frame import frame
from tests.support.frames import FACTS


def test_prompt_with_the_nonce_confirms_a_delivery_once() -> None:
    confirmations = PromptConfirmations()
    event = confirmations.expect("a1b2c3d4")

    assert confirmations.confirm("hello [fleettrio ffffffff] message") == ()
    assert not event.is_set()
    assert confirmations.confirm(
        '\n\n<pasted_content id="74d4">\n[fleettrio a1b2c3d4] message 9f21\n│ hi\n[fleettrio a1b2c3d4] end'
    ) == ("a1b2c3d4",)
    assert event.is_set()
    assert confirmations.confirm("[fleettrio a1b2c3d4] again") == ()


def test_notice_is_confirmed_by_its_short_id() -> None:
    confirmations = PromptConfirmations()
    event = confirmations.expect("9f21")

    assert confirmations.confirm(
        "fleettrio: message 9f21 waits in your inbox, read it: fleettrio show 9f21 --framed"
    ) == ("9f21",)
    assert event.is_set()


def test_oldest_unconfirmed_markers_are_evicted() -> None:
    confirmations = PromptConfirmations()
    for number in range(MAX_EXPECTED + 10):
        confirmations.expect(f"{number:08x}")

    assert confirmations.confirm("[fleettrio 00000000] x") == ()
    assert confirmations.confirm(f"[fleettrio {MAX_EXPECTED + 9:08x}] x") == (f"{MAX_EXPECTED + 9:08x}",)


def test_frame_is_recognised_even_with_an_unknown_nonce() -> None:
    text = frame(FACTS, "hello")
    assert carries_frame(text.framed)
    assert carries_frame(text.notice)
    assert carries_frame(f"\n\n<pasted_content>\n{text.framed}")
    assert not carries_frame("what does fleettrio do? it says [fleettrio x] somewhere")
    assert not carries_frame("please look at src/a.py")
