"""Write and read the tables of opencode's database that fleettrio uses."""

import contextlib
import json
import sqlite3

SCHEMA = """
PRAGMA journal_mode = WAL;
CREATE TABLE credential (
    id text PRIMARY KEY, integration_id text, label text NOT NULL, value text NOT NULL, connector_id text,
    method_id text, active integer, time_created integer NOT NULL, time_updated integer NOT NULL
);
CREATE TABLE kv (
    key text PRIMARY KEY, value text NOT NULL, time_created integer NOT NULL, time_updated integer NOT NULL
);
CREATE TABLE session_v2 (id text PRIMARY KEY, title text);
CREATE INDEX session_v2_title ON session_v2 (title);
CREATE TABLE migration (id TEXT PRIMARY KEY, time_completed INTEGER NOT NULL);
INSERT INTO migration VALUES ('first', 1);
"""


def execute(file, statement, *values):
    with contextlib.closing(sqlite3.connect(file, autocommit=True)) as database:
        return database.execute(statement, values).fetchall()


def create_database(file, **logins):
    file.parent.mkdir(parents=True, exist_ok=True)
    with contextlib.closing(sqlite3.connect(file, autocommit=True)) as database:
        database.executescript(SCHEMA)
    store_logins(file, **logins)


def store_logins(file, **logins):
    """Replace the login of each provider. None removes it."""
    for name, value in logins.items():
        execute(file, "DELETE FROM credential WHERE id = ?", name)
        if value is not None:
            row = "INSERT INTO credential VALUES (?, ?, 'default', ?, NULL, NULL, 1, 1, 1)"
            execute(file, row, name, name, json.dumps(value))


def stored_logins(file):
    return {name: json.loads(value) for name, value in execute(file, "SELECT integration_id, value FROM credential")}
