"""Keep a long-running process small, by loading only the modules that it uses."""

import contextlib
import sys
from collections.abc import Iterator


@contextlib.contextmanager
def lazy_imports_in(*packages: str) -> Iterator[None]:
    """Make the imports in `packages` lazy, and all others eager. Some libraries rely on the side effects of theirs."""
    mode, earlier = sys.get_lazy_imports(), sys.get_lazy_imports_filter()
    sys.set_lazy_imports_filter(lambda importer, *_: str(importer).partition(".")[0] in packages)
    sys.set_lazy_imports("all")
    try:
        yield
    finally:
        sys.set_lazy_imports(mode)
        sys.set_lazy_imports_filter(earlier)
