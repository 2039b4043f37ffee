"""fleettrio turns a plan into a checked git branch, with AI coding agents on one host or many.

The agents communicate over a message bus, which programs can use too: `connect` and `connect_async` return a client for
the local daemon. Every hook and command imports this module, so the client is loaded on first use.
"""

__version__ = "0.8.0"

TYPE_CHECKING = False  # importing `typing` would slow the hook down
if TYPE_CHECKING:
    from fleettrio.client.asynchronous import AsyncClaim, AsyncClient, AsyncMessage, connect_async
    from fleettrio.client.blocking import Claim, Client, Message, connect
    from fleettrio.client.errors import (
        CallFailed,
        ClaimHeld,
        ClientClosed,
        ClientError,
        ConnectionLost,
        DaemonMissing,
        MessageError,
        MessageExpired,
        MessageFailed,
        NoIdentity,
        OutcomeUnknown,
        ReplyTimeout,
        SocketDenied,
        UnknownRecipient,
    )
    from fleettrio.client.results import Sent
    from fleettrio.errors import FleetTrioError
else:

    def __getattr__(name: str) -> object:
        if name in __all__:
            # Cheapest first, so that only the async names load AnyIO.
            for source in ("errors", "client.errors", "client.results", "client.blocking", "client.asynchronous"):
                module = __import__(f"{__name__}.{source}", fromlist=["__all__"])
                if name in module.__all__:
                    return globals().setdefault(name, getattr(module, name))
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


__all__ = (
    "AsyncClaim",
    "AsyncClient",
    "AsyncMessage",
    "CallFailed",
    "Claim",
    "ClaimHeld",
    "Client",
    "ClientClosed",
    "ClientError",
    "ConnectionLost",
    "DaemonMissing",
    "FleetTrioError",
    "Message",
    "MessageError",
    "MessageExpired",
    "MessageFailed",
    "NoIdentity",
    "OutcomeUnknown",
    "ReplyTimeout",
    "Sent",
    "SocketDenied",
    "UnknownRecipient",
    "__version__",
    "connect",
    "connect_async",
)
