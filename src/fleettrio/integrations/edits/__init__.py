"""Reversible edits of a harness's settings files, from which each harness builds its setup plan."""
