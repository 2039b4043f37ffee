"""Regenerate the generated parts of `docs/` and the MCP shim's `tools.json`. Run by `make docs`."""

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from reference import render_pages

from tests.bench import page as figures
from tests.unit.core.tables import page as state_tables
from tests.unit.daemon.mcp import bundled_tools


def main() -> None:
    for page, text in render_pages():
        page.write_text(text, encoding="utf-8")
    state_tables.draw()
    bundled_tools.write_table()
    figures.draw()


if __name__ == "__main__":
    main()
