"""Compatibility re-export of `fleettrio.transports.base`."""

from fleettrio.transports.base import (
    AgentState,
    Delivery,
    DeliveryOutcome,
    NotReady,
    Reserved,
    Text,
    Transport,
    Turn,
)
from fleettrio.transports.base import (
    ManagedTransport as Keeper,
)

__all__ = ("AgentState", "Delivery", "DeliveryOutcome", "Keeper", "NotReady", "Reserved", "Text", "Transport", "Turn")
