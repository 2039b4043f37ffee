"""Check the whole input of `send --lines --rerun-failed` before any of it is sent."""

import contextlib
import tempfile
from collections.abc import Iterator
from typing import BinaryIO

from fleettrio.cli.messages.json_input import read_messages
from fleettrio.cli.messages.line_input import is_file, read_chunks, scan
from fleettrio.cli.messages.send_lines import parse_line
from fleettrio.client.connection import Client
from fleettrio.client.earlier_runs import key_checks, require_known


@contextlib.contextmanager
def checked_rerun(client: Client, stream: BinaryIO) -> Iterator[BinaryIO]:
    """Yield the input, or a copy if it cannot be read twice. Raise `CallFailed` if none of its keys was used."""

    def items() -> Iterator[tuple[str, bytes]]:
        for _, line in scan(stream, read_messages):
            with contextlib.suppress(ValueError):  # it is reported in its turn
                request = parse_line(line, rerun_failed=True)
                yield request.key, request.body

    with contextlib.ExitStack() as files:
        if not is_file(stream):
            copy = files.enter_context(tempfile.TemporaryFile(prefix="fleettrio-"))
            copy.writelines(read_chunks(stream))
            copy.seek(0)
            stream = copy
        require_known([client.call("check_keys", part) for part in key_checks(items())])
        yield stream
