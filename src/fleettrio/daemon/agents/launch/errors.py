"""The exception raised when an agent cannot be started."""

from fleettrio.errors import FleetTrioError


class LaunchError(FleetTrioError):
    """An agent failed to start or to become ready.

    `reason` is a code such as `cwd`, `worktree`, `command`, `runtime`, `died` or `limit`. `screen` holds the last lines
    of the agent's terminal. They are raw, so sanitise them before displaying them.
    """

    def __init__(self, reason: str, message: str, *, screen: tuple[str, ...] = ()) -> None:
        super().__init__(message)
        self.reason = reason
        self.screen = screen
