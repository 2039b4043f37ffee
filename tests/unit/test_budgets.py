"""A folder exceeds its budget when its tests grow, and not when the machine is slow."""

import pytest

from tests.budgets import converted_by_folder, problems, seconds_by_module

RECORDED = {"tests/e2e/test_a.py": 10, "tests/e2e/test_b.py": 20, "tests/e2e/test_c.py": 30}
BUDGETS = {"e2e": 70}


def check(modules, *, slowness):
    measured = {module: seconds * slowness for module, seconds in modules.items()}
    return list(problems(converted_by_folder({"test": measured}, {"test": RECORDED}), BUDGETS))


def test_elapsed_time_is_divided_among_parallel_modules():
    reports = [
        {"nodeid": "tests/e2e/test_a.py::test_one", "start": 0, "stop": 8, "duration": 8},
        {"nodeid": "tests/e2e/test_a.py::test_two", "start": 8, "stop": 12, "duration": 4},
        {"nodeid": "tests/api/test_b.py::test_one", "start": 0, "stop": 4, "duration": 4},
    ]
    assert seconds_by_module(reports) == {"tests/e2e/test_a.py": 9, "tests/api/test_b.py": 3}


@pytest.mark.parametrize("slowness", [0.25, 1, 4])
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, []),
        ({"tests/e2e/test_new.py": 5}, []),
        ({"tests/e2e/test_new.py": 15}, ["tests/e2e takes 75 s, and its budget is 70 s"]),
        ({"tests/e2e/test_c.py": 60}, ["tests/e2e takes 90 s, and its budget is 70 s"]),
        ({"tests/other/test_new.py": 1}, ["tests/other has no budget"]),
    ],
)
def test_the_result_does_not_depend_on_the_machine(changes, expected, slowness):
    assert check(RECORDED | changes, slowness=slowness) == expected


def test_a_target_without_a_recorded_module_is_refused():
    with pytest.raises(SystemExit, match="--record"):
        check({"tests/e2e/test_new.py": 1}, slowness=1)
