"""The rights of one of a run's agents."""

import msgspec


class Permit(msgspec.Struct, frozen=True):
    """What the client of a run's built-in profile may do."""

    everything: bool = False
    prefixes: tuple[str, ...] = ()
    read: tuple[str, ...] = ()
    write: tuple[str, ...] = ()
    closed: tuple[str, ...] = ("~",)
    abi: int = 9
    model: str = ""
    journal: str = ""
    """If set, the client runs without a terminal. `schema.spawns.Permit` describes the fields."""
    overage: bool = False
