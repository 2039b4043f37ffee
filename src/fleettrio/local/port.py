"""Compatibility re-export of `fleettrio.transports.base`."""

from fleettrio.transports.base import (
    AgentState,
    Delivery,
    DeliveryOutcome,
    Keeper,
    NotReady,
    Reserved,
    Text,
    Transport,
    Turn,
)

__all__ = ("AgentState", "Delivery", "DeliveryOutcome", "Keeper", "NotReady", "Reserved", "Text", "Transport", "Turn")
