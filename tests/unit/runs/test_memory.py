from fleettrio.runs.git.memory import Memory


def test_the_least_recently_used_answer_is_forgotten():
    memory = Memory(25_000)
    for name in "abac":
        memory.recall((name,), lambda: "x" * 10_000)
    assert [bool(memory.recall((name,), str)) for name in "abc"] == [True, False, True]
