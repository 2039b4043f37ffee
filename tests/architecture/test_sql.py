"""The source uses no SQL that is newer than `OLDEST_SQLITE`, as far as keywords and function names show.

To run tests with that version, install `sqlite=3.34` from conda-forge. Set LD_PRELOAD to its `libsqlite3.so.0` and then
the system's, which supplies the functions that Python links to and fleettrio does not call.
"""

import ast
import re

import pytest

from tests.architecture.sources import nodes, package

NEWER = re.compile(
    r"\b(MATERIALIZED|RETURNING|STRICT|DROP COLUMN|DISTINCT FROM|(RIGHT|FULL)( OUTER)? JOIN)\b"
    r"|->>|-> *'\$|(PRAGMA |pragma_)table_list"
    r"|(?<![\w.:])(?i:unixepoch|timediff|unhex|unistr|octet_length|concat|concat_ws|string_agg|format|if|jsonb\w*"
    r"|json_pretty|json_error_position|sign|ceil|ceiling|floor|trunc|ln|log|log2|log10|exp|pow|power|sqrt|mod)\("
    r"|(group_concat|json_group_\w+)\([^()]* ORDER BY "
)


def test_no_text_has_newer_sql():
    texts = (
        (f"{name}:{node.lineno}", node.value)
        for name, tree in package().items()
        for node in nodes(tree)
        if isinstance(node, ast.Constant) and isinstance(node.value, str)
    )
    assert [(place, found[0]) for place, text in texts if (found := NEWER.search(text))] == []


@pytest.mark.parametrize("sql", ["WITH a AS MATERIALIZED (", " RETURNING id", "a ->> 'b'", "at < unixepoch()"])
def test_newer_sql_is_detected(sql):
    assert NEWER.search(sql)
