"""Every sender gets the same result while it waits for its own message."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.api.waiting.cases import CASES, SENDERS, check, offering


@pytest.mark.parametrize("case", [pytest.param(case, id=name) for name, case in CASES.items() if case.is_live])
def test_senders(stage, case):
    """The senders wait at the same time, each for its own message."""
    scenes = {name: stage(case) for name in offering(SENDERS, case)}
    with ThreadPoolExecutor(len(scenes)) as threads:
        waits = {name: threads.submit(SENDERS[name], scene) for name, scene in scenes.items()}
        for scene in scenes.values():
            case.act(scene)
        for name, scene in scenes.items():
            check(scene, case, waits[name].result(), name)
