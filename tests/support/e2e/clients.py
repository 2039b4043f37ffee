"""Fixtures that run a test against a real daemon with the blocking client, and the async one on asyncio and Trio."""

import contextlib
import functools
import inspect
import itertools
from concurrent.futures import ThreadPoolExecutor

import anyio
import anyio.from_thread
import anyio.to_thread
import pytest

import fleettrio
from fleettrio.schema import Attach
from fleettrio.testing.waiting import wait_until

_NUMBERS = itertools.count(1)


class Portal:
    """Gives an async client, message, claim or iterator the interface of its blocking counterpart."""

    def __init__(self, portal, target):
        self._portal, self._target = portal, target

    def _call(self, function, *args, **kwargs):
        async def call():
            result = function(*(arg._target if isinstance(arg, Portal) else arg for arg in args), **kwargs)
            return await result if inspect.isawaitable(result) else result

        result = self._portal.call(call)
        is_async = isinstance(result, fleettrio.AsyncClient | fleettrio.AsyncMessage | fleettrio.AsyncClaim)
        return Portal(self._portal, result) if is_async or hasattr(result, "__anext__") else result

    def __getattr__(self, name):
        value = getattr(self._target, "aclose" if name == "close" else name)
        return functools.partial(self._call, value) if callable(value) else value

    def __next__(self):
        return self._call(anext, self._target, None) or next(iter(()))

    def __enter__(self):
        return self._call(self._target.__aenter__)

    def __exit__(self, *error):
        return self._call(self._target.__aexit__, *error)


@pytest.fixture
def new_token():
    """Attach a pull agent with a new name, and return its token."""

    def attach(host, groups=()):
        with host.client() as operator:
            return operator.call("attach", Attach(name=f"agent{next(_NUMBERS)}", groups=list(groups))).token

    return attach


@pytest.fixture(params=["blocking", "asyncio", "trio"])
def form(request):
    return request.param


@pytest.fixture
def connect(form, new_token):
    """Connect to a host, as a new agent unless a token is given."""
    with contextlib.ExitStack() as stack:
        opener = fleettrio.connect
        if form != "blocking":
            opener = Portal(stack.enter_context(anyio.from_thread.start_blocking_portal(form)), fleettrio).connect_async

        def connect(host, token=None, groups=(), **options):
            token = new_token(host, groups) if token is None else token
            client = opener(home=host.env["FLEETTRIO_HOME"], token=token, **options)
            stack.callback(client.close)
            return client

        yield connect


@pytest.fixture
def background():
    """Run a function in a thread and return its future. Request this before `connect`, which then ends the calls."""
    with ThreadPoolExecutor(8) as pool:
        yield pool.submit


def open_client(host, token):
    return fleettrio.connect(home=host.env["FLEETTRIO_HOME"], token=token)


def room_of(caller, address):
    return next(agent.room for agent in caller.agents() if agent.address == address)


@pytest.fixture
def caller(host, new_token):
    with open_client(host, new_token(host)) as client:
        yield client


@pytest.fixture
def serve(host, form, background, connect, caller):
    """Start a worker whose handler may block, and return its client and the future of its `serve` call."""

    def serve(handler, concurrency=1, prefetch=None, groups=()):
        client = connect(host, groups=groups)
        in_thread = functools.partial(anyio.to_thread.run_sync, handler)
        served = background(client.serve, handler if form == "blocking" else in_thread, concurrency, prefetch)
        wait_until("the worker runs", lambda: room_of(caller, client.address) == concurrency * (prefetch or 1))
        return client, served

    return serve


def collect(results):
    return list(iter(lambda: next(results, None), None))
