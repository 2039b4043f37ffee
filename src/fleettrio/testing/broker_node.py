"""A private RabbitMQ node for tests and `fleettrio demo`. It never touches the system's RabbitMQ service.

This module administers the running node's virtual hosts, users, queues and alarms. `fleettrio.testing.broker_process`
starts and stops it. All methods block.
"""

import contextlib
import json
from collections.abc import Iterator, Mapping
from typing import Any
from urllib.parse import quote

from fleettrio.deploy.broker.node import binary
from fleettrio.testing.broker_process import BrokerProcess
from fleettrio.testing.waiting import wait_until

__all__ = ("BrokerNode",)

_COMMAND_TIMEOUT_S = 600.0


class BrokerNode(BrokerProcess):
    """A `BrokerProcess` with administration commands."""

    prefers_tls = False
    """Whether a `Fleet` connects to the TLS port."""

    def uri(self, user: str = "guest", vhost: str = "/", *, password: str = "", secure: bool = False) -> str:
        """Return a loopback URI for this node, including `password` if one is given."""
        login = quote(user, safe="") + (f":{quote(password, safe='')}" if password else "")
        scheme, address = ("amqps", f"localhost:{self.tls_port}") if secure else ("amqp", f"127.0.0.1:{self.port}")
        return f"{scheme}://{login}@{address}/{quote(vhost, safe='')}"

    def rabbitmqctl(self, *arguments: str) -> str:
        """Run `rabbitmqctl` against this node and return its output. This takes about a second."""
        return self._node.rabbitmqctl(*arguments, limit_s=_COMMAND_TIMEOUT_S)

    def evaluate(self, expression: str) -> str:
        """Evaluate an Erlang expression on the node and return the printed result."""
        return self._node.evaluate(expression, limit_s=_COMMAND_TIMEOUT_S)

    def version(self) -> str:
        """Return the node's RabbitMQ version, such as `3.10.8`."""
        return self.evaluate("rabbit_misc:version().").split('"')[1]

    def add_vhost(self, name: str) -> None:
        """Create a virtual host in which `guest` has all permissions."""
        self.evaluate(
            f'ok = rabbit_vhost:add({binary(name)}, <<"fleettrio">>),{_permissions("guest", name, ".*", ".*", ".*")}.'
        )

    def delete_vhost(self, name: str) -> None:
        self.evaluate(f'rabbit_vhost:delete({binary(name)}, <<"fleettrio">>).')

    def add_user(
        self, name: str, password: str, vhost: str, configure: str = "", write: str = "", read: str = ""
    ) -> None:
        """Create a user with permissions in `vhost`. Each is a regular expression; an empty one grants nothing."""
        self.evaluate(
            f'ok = rabbit_auth_backend_internal:add_user({binary(name)}, {binary(password)}, <<"fleettrio">>),'
            f"{_permissions(name, vhost, configure, write, read)}."
        )

    def delete_user(self, name: str) -> None:
        self.evaluate(f'rabbit_auth_backend_internal:delete_user({binary(name)}, <<"fleettrio">>).')

    def import_definitions(self, definitions: Mapping[str, Any]) -> None:
        """Import definitions in RabbitMQ's format, keeping existing objects."""
        text = binary(json.dumps(definitions))
        self.evaluate(f"ok = rabbit_definitions:import_raw({text}).")

    def clear_policy(self, name: str, vhost: str) -> None:
        self.evaluate(f'ok = rabbit_policy:delete({binary(vhost)}, {binary(name)}, <<"fleettrio">>).')

    def queue_names(self, vhost: str) -> set[str]:
        return set(self.rabbitmqctl("-s", "list_queues", "-p", vhost, "name").split())

    def message_count(self, queue: str, vhost: str = "/") -> int:
        """Count the ready and unacknowledged messages in a queue. Return 0 if it does not exist."""
        count = "{ok, Q} -> [{_, N}] = rabbit_amqqueue:info(Q, [messages]), N; _ -> 0"
        return self._number(f"case {_lookup(queue, vhost)} of {count} end.")

    def drop_consumers(self, queue: str, vhost: str = "/") -> None:
        """Kill the channels that consume from a queue, so that new messages stay in the broker."""
        consumers = f"{{ok, Q}} = {_lookup(queue, vhost)}, Consumers = rabbit_amqqueue:consumers(Q)"
        self.evaluate(f"{consumers}, [exit(element(1, Consumer), kill) || Consumer <- Consumers].")
        wait_until(f"{queue} has no consumer", lambda: not self._number(f"{consumers}, length(Consumers)."))

    def wait_idle(self) -> None:
        """Wait until no Erlang process has work to do, for example dead-lettering, which AMQP never confirms."""
        busy = "[P || P <- processes(), P =/= self(), {status, S} <- [process_info(P, status)], S =/= waiting]"
        # A scan is not atomic: work can move to a process that it has already passed. So scan twice.
        wait_until("the broker is idle", lambda: not self._number(f"length({busy}) + length({busy})."))

    def _number(self, expression: str) -> int:
        return int(self.evaluate(expression).removeprefix("{ok, ").removesuffix("}"))  # erl_call prints {ok, N}

    def raise_memory_alarm(self) -> None:
        """Raise the memory alarm, which blocks every publishing connection."""
        self.evaluate("rabbit_alarm:set_alarm({{resource_limit, memory, node()}, []}).")

    def set_consumer_timeout(self, limit_ms: int = 0, look_every_ms: int = 0) -> None:
        """Set the acknowledgement timeout and its check interval for channels opened from now on.

        A value of 0 restores RabbitMQ's default: 30 minutes and 1 minute respectively.
        """
        for name, value, default in (
            ("consumer_timeout", limit_ms, 1_800_000),
            ("channel_tick_interval", look_every_ms, 60_000),
        ):
            self.evaluate(f"application:set_env(rabbit, {name}, {value or default}).")

    @contextlib.contextmanager
    def limited_to(self, size: int) -> Iterator[None]:
        """Lower `max_message_size` for the connections that are opened in this block."""
        before = self._number("application:get_env(rabbit, max_message_size, 0).")
        change = "application:set_env(rabbit, max_message_size, {0}), persistent_term:put(max_message_size, {0})."
        self.evaluate(change.format(size))
        try:
            yield
        finally:
            self.evaluate(change.format(before))

    def clear_alarm(self) -> None:
        self.evaluate("rabbit_alarm:clear_alarm({resource_limit, memory, node()}).")


def _permissions(user: str, vhost: str, configure: str, write: str, read: str) -> str:
    rules = ", ".join(binary(rule) for rule in (configure, write, read))
    return f'rabbit_auth_backend_internal:set_permissions({binary(user)}, {binary(vhost)}, {rules}, <<"fleettrio">>)'


def _lookup(queue: str, vhost: str) -> str:
    return f"rabbit_amqqueue:lookup(rabbit_misc:r({binary(vhost)}, queue, {binary(queue)}))"
