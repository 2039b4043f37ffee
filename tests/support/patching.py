"""Replace functions of the standard library without affecting other threads, such as those of a shared fleet."""

import threading


class _Overlay:
    def __init__(self, library, replacements):
        self._library = library
        vars(self).update(replacements)

    def __getattr__(self, name):
        return getattr(self._library, name)


def patch_in_module(monkeypatch, module, library, **replacements):
    """Replace attributes of `library` as `module` sees it."""
    monkeypatch.setattr(module, library.__name__, _Overlay(library, replacements))


def patch_in_thread(monkeypatch, library, name, replacement):
    """Replace a function for the calls of this thread, from whichever module they come."""
    original, owner = getattr(library, name), threading.current_thread()

    def call(*args, **options):
        return (replacement if threading.current_thread() is owner else original)(*args, **options)

    monkeypatch.setattr(library, name, call)
