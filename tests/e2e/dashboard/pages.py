"""Watch a page for errors."""

import contextlib


@contextlib.contextmanager
def without_errors(page):
    """Fail if the page has a script error or violates its policy during the block."""
    errors = []

    def on_script_error(error):
        errors.append(error)

    def on_console(message):
        if message.type == "error" and not message.text.startswith("Failed to load resource"):
            errors.append(message.text)

    page.on("pageerror", on_script_error)
    page.on("console", on_console)
    try:
        yield
    finally:
        page.remove_listener("pageerror", on_script_error)
        page.remove_listener("console", on_console)
    assert errors == []
