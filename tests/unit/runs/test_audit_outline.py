from fleettrio.runs.audit.outline import inline_tests, uncommented, weakened

PYTHON = '''\
from app import f

@pytest.mark.parametrize("x", [1, 2])
def test_f(x):
    """Say what."""
    y = f(x, "a b")
    assert y == [1, 2]
'''
SCRIPT = """\
const { f } = require('../app');
describe('f', () => {
  it.each([1, 2])('adds', (x) => {
    expect(f(x)).toBe(1);
  });
  it('works', () => {
    expect(f(0)).toBe(1);
  });
});
"""
GO = """\
package app

func TestF(t *testing.T) {
	cases := []row{
		{"a", 1},
	}
	check(t, cases)
}
"""
SHELL = 'set -e\n[ "$(./app)" = 1 ]\n'
RUST = """\
/// Prose.
/// ```
/// assert_eq!(f(), 1);
/// ```
fn f() -> u8 { 7 }

#[cfg(test)]
mod tests {
    use super::f;

    #[test]
    fn works() {
        check(f(), 3);
    }
}
"""
DOCTEST = 'def f():\n    """Prose.\n\n    >>> f()\n    1\n    """\n    return 7\n'
ZIG = 'fn f() u8 {\n    return 7;\n}\ntest "f" {\n    try expect(f() == 1);\n}\n'


def counts(text, old, new):
    assert old in text
    part = inline_tests if text in (RUST, DOCTEST, ZIG) else uncommented
    return bool(weakened(part(text), part(text.replace(old, new, 1))))


def test_additions_and_layout_leave_existing_tests_alone():
    rows = [
        (PYTHON, "import f", "import (\n    e,\n    f,\n)"),
        (PYTHON, "[1, 2])", "[1, 2, 3])"),
        (PYTHON, '("x", [1, 2])', '(\n    "x",\n    [\n        1,\n        2,\n        3,\n    ],\n)'),
        (PYTHON, 'f(x, "a b")', "f(\n        x,\n        'a b',\n    )"),
        (PYTHON, "Say what.", "Say why."),
        (PYTHON, "    assert", "    # Why.\n    assert y\n    assert"),
        (PYTHON, "@pytest", "@pytest.mark.skipif(WINDOWS)\ndef test_e():\n    if x:\n        return\n\n@pytest"),
        (SCRIPT, "{ f }", "{ f, g }"),
        (SCRIPT, "[1, 2]", "[1, 2, 3]"),
        (SCRIPT, "  it(", "  it('does not skip(', () => {\n    return;\n  });\n  it("),
        (SCRIPT, "  it(", "  it.skip('later', () => {\n  });\n  it("),
        (GO, '{"a", 1},', '{"a",   1},\n\t\t{"long", 2},'),
        (GO, "func", "func TestE(t *testing.T) {\n\tt.Skip()\n}\n\nfunc"),
        (SHELL, "1 ]\n", "1 ]\n./app 2 || exit 1\n"),
        (RUST, "super::f", "super::{f, g}"),
        *((text, "7", "8") for text in (RUST, DOCTEST, ZIG)),
        *((text, "Prose", "Words") for text in (RUST, DOCTEST)),
    ]
    assert [row[1:] for row in rows if counts(*row)] == []


def test_changed_removed_and_disabled_tests_count():
    rows = [
        (PYTHON, "from app", "from fake"),
        (PYTHON, "[1, 2])", "[1])"),
        (PYTHON, "== [1, 2]", "== [1, 2, 3]"),
        (PYTHON, "a b", "ab"),
        (PYTHON, "    assert", "    # assert"),
        (PYTHON, "    assert", "    if False:\n        assert"),
        (PYTHON, "    assert", "    if x:\n        return\n    assert"),
        (PYTHON, "    assert", "    pytest.skip()\n    assert"),
        (PYTHON, "@pytest", "@pytest.mark.skip(\n    reason='x'\n)\n@pytest"),
        (PYTHON, "@pytest", "pytestmark = pytest.mark.xfail\n@pytest"),
        (PYTHON, "def test_f", "def _test_f"),
        (PYTHON, "== [1, 2]\n", "== [1, 2]\ndef test_f():\n    pass\n"),
        (SCRIPT, "  it(", "  it.skip("),
        (SCRIPT, "  it(", "  it.only('new', () => {});\n  it("),
        (SCRIPT, "describe", "/*\ndescribe"),
        (SCRIPT, "describe", "process.exit(0);\ndescribe"),
        (GO, "\tcheck", '\tt.Skip("slow")\n\tcheck'),
        (GO, "package", "//go:build never\npackage"),
        (SHELL, "set -e\n", "set -e\nexit 0\n"),
        (RUST, "    #[test]", "    #[ignore]\n    #[test]"),
        (RUST, "cfg(test)", "cfg(any())"),
        (RUST, "/// ```", "/// ```ignore"),
        (RUST, "3", "4"),
        *((text, "1", "2") for text in (RUST, DOCTEST, ZIG)),
    ]
    assert [row[1:] for row in rows if not counts(*row)] == []
