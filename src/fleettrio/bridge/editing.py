"""The TOML editor, under the name that the benchmarks import."""

from fleettrio.cli.admin.editing import edit_toml

__all__ = ("edit_toml",)
