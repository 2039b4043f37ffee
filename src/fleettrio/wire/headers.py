"""Build the AMQP header table that carries an envelope (`docs/reference/wire.md`).

The table reader, which never raises, is re-exported from `fleettrio._accel`.
"""

from collections.abc import Mapping

from fleettrio._accel import ContentHeader, RawHeaders, read_content_header, read_header_table, table_size
from fleettrio.errors import MalformedEnvelope

__all__ = (
    "MAX_TABLE",
    "ContentHeader",
    "RawHeaders",
    "read_content_header",
    "read_header_table",
    "table_for",
    "table_size",
)

MAX_TABLE = 8 * 1024
"""Maximum encoded table size in bytes. A header frame cannot be split, and an oversized one closes the connection."""


def table_for(
    header: bytes,
    sig: bytes,
    proof: bytes = b"",
    *,
    hop: bytes = b"",
    hints: Mapping[str, str] | None = None,
) -> dict[str, bytes | str]:
    """Build a header table with `header`, `sig`, `proof`, `hop` verbatim, then the unsigned `hints` as text.

    `proof` and `hop` are left out when empty. Raises `MalformedEnvelope` when the table would exceed `MAX_TABLE`.
    """
    table: dict[str, bytes | str] = {"fleet": header, "sig": sig}
    if proof:
        table["proof"] = proof
    if hop:
        table["hop"] = hop
    table.update(hints or {})
    size = table_size(table)
    if size > MAX_TABLE:
        raise MalformedEnvelope(
            f"the header table has {size} bytes, the limit is {MAX_TABLE}",
            hint="Shorten the optional fields of the envelope (causal, claim).",
        )
    return table
