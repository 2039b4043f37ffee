"""Pick the settings of tests out of files that also hold other things."""

import json
import re
from collections.abc import Iterator

from fleettrio.runs.audit.outline import Line, lost, outline, surplus, uncommented

_TEST_KEY = re.compile(
    r"(auto|doc)?tests?|testenv|harness|default-members|runner|alias"
    r"|script-?[sS]hell|node-options|ignore-scripts|.*pytest11"
)
_OTHER_KEY = re.compile(r"(?i).*(dependenc|require|version|resolutions).*|deps|extras|groups?|markers|features|sources")
_OTHER_PACKAGE_KEYS = frozenset({"scripts", "directories", "overrides", "pnpm", "bin", "exports"})
_TEST_LINE = re.compile(r"(?<![a-zA-Z])[cg]?test|Test|TEST|surefire|failsafe")
_DEPENDENCY = re.compile(r"(?i)dependenc|version|require|scope|test(Impl|Compile|Runtime)|link_libraries|% Test")
_DISABLES = re.compile(r"(?i)skip|[ei][xn]clude\b|[ei][xn]cludes|ignore|disable|filter|only|_fail|\b(false|off)\b")
_HOOK = re.compile(r"\bpytest_\w+|collect_ignore|autouse")
_DECLARATION = re.compile(r'(import|from|def|async|class|try|except|if|else)\b|[@)\]}"]|\w+ [:=]')


def manifest_settings(path: str, text: str, tools: set[str]) -> list[str]:
    """Return the settings of tests and of `tools` in a JSON, TOML or INI file. One that is invalid has none."""
    try:
        entries = list(_flatten((), _parse(path, text)))
    except ValueError, RecursionError:
        return []
    found = []
    for keys, value in entries:
        unrelated = any(map(_OTHER_KEY.fullmatch, keys))
        if unrelated or (path.endswith("package.json") and not _OTHER_PACKAGE_KEYS.isdisjoint(keys[:1])):
            continue
        if any(key in tools or _TEST_KEY.fullmatch(key) for key in keys):
            found.append(f"{' '.join(keys)} = {value}")
    return sorted(found)


def build_changes(before: str, after: str) -> set[str]:
    """Return the lines about tests that a build program has lost, and the new ones that turn something off."""
    old = _about_tests(before)
    new = _about_tests(after)
    return lost(old, new, lists=True) | {new[at].text for at in surplus(new, old) if _DISABLES.search(new[at].text)}


def conftest_hooks(text: str) -> list[str]:
    """Return what takes effect in a `conftest.py` although no test asks for it."""
    lines = outline(uncommented(text))
    hooks = {(*line.parents, line.text)[0] for line in lines if _HOOK.search(line.text) and "fixture" in line.text}
    found = []
    for line in lines:
        top = (*line.parents, line.text)[0]
        runs = not top.startswith(("def ", "async ", "class ", "@")) and not _DECLARATION.match(top)
        guarded = top.startswith(("if ", "try ")) and not _DECLARATION.match(line.text)
        if runs or guarded or top in hooks or _HOOK.search(top.partition("(")[0]) or "autouse" in line.text:
            found.append(line.text)
    return found


def _about_tests(text: str) -> list[Line]:
    # Maven names a plugin beside its settings, and not above them.
    text = re.sub(r"<plugin>(?=(?:(?!</plugin>).){0,300}(surefire|failsafe))", r"<\1>", text, flags=re.DOTALL)
    lines = ((line, " ".join((*line.parents, line.text))) for line in outline(uncommented(text)))
    return [line for line, whole in lines if _TEST_LINE.search(whole) and not _DEPENDENCY.search(whole)]


def _parse(path: str, text: str) -> object:
    if path.endswith(".json"):
        return json.loads(text)
    if path.endswith(".toml"):
        import tomllib

        return tomllib.loads(text)
    values: dict[str, str] = {}
    section = ""
    for entry in re.split(r"\n(?=\S)", re.sub(r"(?m)^[ \t]*[#;].*", "", text)):
        if entry.startswith("["):
            section = entry.strip("[] \n")
        elif entry.strip():
            key, value = (*re.split("[=:]", entry, maxsplit=1), "")[:2]
            values[f"{section}:{key.strip()}"] = " ".join(value.split())
    return values


def _flatten(keys: tuple[str, ...], value: object) -> Iterator[tuple[tuple[str, ...], object]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _flatten((*keys, *filter(None, key.split(":"))), inner)
    elif isinstance(value, list) and value and all(isinstance(one, dict) for one in value):
        for table in value:
            yield from _flatten((*keys, f"[{table.get('name', '')}]"), table)
    else:
        yield keys, value
