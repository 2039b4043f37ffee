"""YAML gives the records that JSON gives, and Markdown that happens to be valid YAML stays Markdown."""

import json

import pytest

from tests.support.plan_files import order, read

PLAN = """\
# The shop
defaults: &open
  status: pending
tasks:
  - id: 1.10
    title: No
    <<: *open
    depends_on:
      - 1.1
      - 2
  - id: 1.1
    title: Add the table
    description: |
      With an index.
      - [x] on the name
    <<: *open
  - {id: 2, title: Add the list, status: done}
"""


@pytest.mark.parametrize("path", ["plan.yaml", "plan.txt", ""])
def test_a_plan_has_its_states_and_its_order(path):
    found = read(PLAN, path)
    assert (order(found), found.finished) == ({"Add the table": [], "No": [1]}, 1)
    assert "With an index.\n- [x] on the name" in found.tasks[0].text


def test_a_task_is_the_same_as_in_json():
    records = [{"title": "A", "done": True}, {"title": "B", "owner": "me", "done": False}]
    assert read("- title: A\n  done: true\n- title: B\n  owner: me\n  done: false") == read(json.dumps(records))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("- title: A\n- title: B", {"A": [], "B": []}),
        ("title: A\n---\ntitle: B\n---\n", {"A": [], "B": []}),
        ("steps:\n  - A\n  - B", {"A": [], "B": [1]}),
        ("tasks:\n  b:\n    title: B\n    needs: a\n  a:\n    title: A", {"A": [], "B": [1]}),
        ("- Fix #12\n- Fix: the tax", {"Fix #12": [], "Fix: the tax": []}),
        ("- title: !!python/name:os.getcwd A", {"A": []}),
    ],
)
def test_the_forms_of_a_list(text, expected):
    assert order(read(text, "plan.yml")) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("- api: fix the tax\n- docs: explain it\n  After: 1", {"api: fix the tax": [], "docs: explain it": [1]}),
        ("- Task: A\n- Task: B\n  After: 1", {"Task: A": [], "Task: B": [1]}),
        ("---\nowners:\n  - name: shop\n    status: active\n---\n- [ ] A\n- [ ] B", {"A": [], "B": []}),
    ],
)
def test_markdown_without_a_name_is_not_yaml(text, expected):
    assert order(read(text)) == expected


ALIASES = "a0: &a0 [x, x]\n" + "".join(f"a{n}: &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 40))


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("- title: A\n- title: Fix: the tax", "line 2 is not valid YAML"),
        ("- title: A\n  status: open\n  title: B", "repeats the key 'title'"),
        ("- title: *a", "without an anchor"),
        ("- &a {title: A, subtasks: [*a]}", "without an anchor"),
        ("? [a, b]\n: c", "not text"),
        (ALIASES, "aliases"),
        ("a: " + "[" * 100 + "]" * 100, "too deeply"),
        ("todo:\n  - A\ndone:\n  - B", "not one list"),
        ("jobs:\n  test:\n    steps:\n      - name: Build\n        run: make", "not one list"),
    ],
    ids=lambda text: text[:20],
)
def test_other_yaml_is_one_document(text, cause):
    found = read(text, "plan.yaml")
    assert (found.format, len(found.tasks)) == ("document", 1)
    assert cause in found.reason
