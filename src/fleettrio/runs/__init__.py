"""Runs: a list of tasks for one repository becomes checked branches. This package is a client of the bus."""
