"""Adding and removing entries preserves every other byte of a JSON settings file."""

import json
from typing import Any

from hypothesis import event, given, settings
from hypothesis import strategies as st

from fleettrio.integrations.edits.json_edit import (
    EditError,
    Entry,
    add_entries,
    containers,
    has_all,
    read_json,
    remove_entries,
)

NAMES = st.sampled_from(["hooks", "Stop", "permissions", "allow", "model", "x,y", 'a"b', "é"])
PLAIN = st.one_of(st.integers(-5, 5), st.booleans(), st.none(), st.sampled_from(["", "//", "/* */", "},]", "ü\\"]))
VALUES = st.recursive(
    PLAIN, lambda inner: st.one_of(st.lists(inner, max_size=3), st.dictionaries(NAMES, inner, max_size=3)), max_leaves=8
)
LISTS = st.dictionaries(st.sampled_from(["Stop", "Other"]), st.lists(VALUES, max_size=2), max_size=2)
TREES = st.one_of(
    st.dictionaries(NAMES, VALUES, max_size=4),
    st.fixed_dictionaries(
        {},
        optional={
            "model": PLAIN,
            "hooks": LISTS,
            "permissions": st.dictionaries(st.just("allow"), st.lists(PLAIN, max_size=2)),
            "servers": st.dictionaries(st.sampled_from(["a", "b"]), VALUES, max_size=2),
            "theme": VALUES,
        },
    ),
)
PARTS = [
    Entry(("hooks", "Stop", ""), {"hooks": [{"type": "command", "command": "ours"}]}),
    Entry(("hooks", "Start", ""), {"hooks": [{"type": "command", "command": "ours"}]}),
    Entry(("permissions", "allow", ""), "ours"),
    Entry(("servers", "ours"), {"command": ["ours"]}),
]


def ours(path: tuple[str, ...], value: Any) -> bool:
    return any(part.path == path and part.value == value for part in PARTS)


@st.composite
def texts(draw: st.DrawFn) -> str:
    """Generate a settings file with arbitrary formatting, comments and trailing commas."""
    newline = draw(st.sampled_from(["\n", "\r\n"]))
    gap = st.sampled_from(["", " ", "  ", newline, newline + "  ", newline + "\t", " /* , } */ ", " // , ]" + newline])

    def write(value: Any) -> str:
        if not isinstance(value, dict | list):
            return json.dumps(value, ensure_ascii=draw(st.booleans()))
        if isinstance(value, dict):
            written = [json.dumps(k) + draw(gap) + ":" + draw(gap) + write(v) for k, v in value.items()]
        else:
            written = [write(v) for v in value]
        inner = draw(gap)
        for number, entry in enumerate(written):
            comma = "," if number < len(written) - 1 or draw(st.booleans()) else ""
            inner += entry + draw(gap) + comma + draw(gap)
        return ("{%s}" if isinstance(value, dict) else "[%s]") % inner

    tree = draw(TREES)
    if draw(st.booleans()):
        indent = draw(st.sampled_from(["\t", "  ", "    ", None]))
        text = json.dumps(tree, indent=indent).replace("\n", newline)
    else:
        text = draw(gap) + write(tree)
    return text + draw(st.sampled_from(["", newline, newline + newline]))


@settings(deadline=None)  # tolerate slow machines
@given(texts())
def test_add_then_remove_restores_the_exact_text(text: str) -> None:
    before = read_json(text).value
    try:
        after, created = add_entries(text, PARTS)
    except EditError:
        event("a value of another type occupies an entry's path")
        return
    assert has_all(after, PARTS, ours)
    assert add_entries(after, PARTS) == (after, [])
    value = read_json(after).value
    for name in before:
        if name not in ("hooks", "permissions", "servers"):
            assert value[name] == before[name]
    assert remove_entries(after, ours, created) == text


@settings(deadline=None)  # tolerate slow machines
@given(texts(), NAMES, st.sampled_from(["hooks", "", "permissions"]))
def test_removal_keeps_entries_added_later(text: str, name: str, where: str) -> None:
    foreign = Entry(((where,) if where else ()) + (name + "!",), {"added": ["meanwhile"]})
    try:
        after, created = add_entries(text, PARTS)
        edited, _ = add_entries(after, [foreign])
        wanted, _ = add_entries(text, [foreign])
    except EditError:
        return
    left = remove_entries(edited, ours, created)
    assert read_json(left).value == read_json(wanted).value
    assert not has_all(left, PARTS[:1], ours)


@settings(deadline=None)  # tolerate slow machines
@given(texts())
def test_removal_without_a_record_leaves_none_of_our_entries(text: str) -> None:
    try:
        after, _ = add_entries(text, PARTS)
    except EditError:
        return
    left = remove_entries(after, ours, containers(after, ours))
    assert "ours" not in left
    kept = {name for name, value in read_json(text).value.items() if value not in ({}, [])}
    assert kept <= set(read_json(left).value) | {"hooks", "permissions"}
