import pytest
import trio

from fleettrio.daemon.methods.teams.transfers import MAX_KNOWN, MAX_OPEN, STALLED_S, Transfers
from fleettrio.daemon.socket.host_calls import Origin
from fleettrio.daemon.socket.jsonrpc import CallError

ORIGIN = Origin("laptop", "", "", 0)


async def test_only_a_finished_or_stalled_transfer_gives_way(tmp_path, autojump_clock):
    transfers = Transfers(tmp_path / "packs")
    transfers.begin(ORIGIN, "slow", None).file.touch()
    for number in range(MAX_KNOWN + 1):
        transfers.begin(ORIGIN, f"finished {number}", None)
    for number in range(MAX_OPEN - 1):
        transfers.begin(ORIGIN, f"stalled {number}", None).file.touch()
    with pytest.raises(CallError) as refused:
        transfers.begin(ORIGIN, "next", None)
    assert refused.value.reason == "busy"
    await trio.sleep(STALLED_S)
    slow = transfers.get(ORIGIN, "slow")
    transfers.begin(ORIGIN, "next", None).file.touch()
    assert slow.file.exists()
    assert len([*slow.file.parent.iterdir()]) == MAX_OPEN
