"""A client that a forked process inherits, and other ways in which a call could get another call's response."""

import pickle
import subprocess
import sys
import textwrap
from concurrent.futures import ThreadPoolExecutor

import pytest

import fleettrio
from fleettrio.schema import Show

PRELUDE = """
import asyncio, contextlib, multiprocessing, os, signal, sys, threading
import fleettrio
from fleettrio.client.connection import Client
from fleettrio.config import resolve_paths
from fleettrio.schema import Empty, Show

signal.alarm(120)
worker = sys.argv[1]

def fork():
    if not (pid := os.fork()):
        signal.alarm(60)
    return pid

def join(pid):
    assert os.waitpid(pid, 0)[1] == 0
"""


@pytest.fixture
def run(host, new_token):
    """Run a program as the operator. `worker` is an agent whose token is in `WORKER_TOKEN`."""
    token = new_token(host)
    with host.client(token) as client:
        worker = client.welcome.caller

    def run(program):
        env = {**host.env, "FLEETTRIO_TOKEN": host.operator_token, "WORKER_TOKEN": token}
        command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", PRELUDE + textwrap.dedent(program), worker]
        done = subprocess.run(command, env=env, capture_output=True, text=True)
        assert (done.returncode, done.stderr) == (0, "")

    return run


def test_pool_of_processes_gets_its_own_replies_and_errors(run):
    run("""
        client, server = fleettrio.connect(), fleettrio.connect(token=os.environ["WORKER_TOKEN"])

        def job(number):
            return client.request(worker if number else "nobody", f"job {number}", timeout_s=30).text

        def serve():
            for message in server.inbox():
                message.reply(message.text.upper())

        threading.Thread(target=serve, daemon=True).start()
        with multiprocessing.get_context("fork").Pool(4) as pool:
            assert pool.map(job, range(1, 17), 1) == [f"JOB {number}" for number in range(1, 17)]
            with contextlib.suppress(fleettrio.UnknownRecipient):
                sys.exit(pool.apply(job, [0]))
        assert job(17) == "JOB 17"
        server.close()
    """)


def test_child_that_leaves_its_blocks_takes_nothing_from_the_parent(run):
    run("""
        operator = fleettrio.connect()
        with fleettrio.connect(token=os.environ["WORKER_TOKEN"]) as client, client.claim(worker):
            operator.send(worker, "first")
            inbox = client.inbox()
            first = next(inbox)
            held, finish = threading.Event(), threading.Event()

            def hold_locks():
                with client._operations.pool._lock, contextlib.ExitStack() as stack:
                    for semaphore in client._operations.pool._slots.values():
                        stack.enter_context(semaphore._cond)
                    held.set()
                    finish.wait()

            threading.Thread(target=hold_locks).start()
            held.wait()
            if not (pid := fork()):
                operator.send(worker, "second")
                second = next(inbox)
                assert second.text == "second"
                second.ack()
                sys.exit()
            finish.set()
            join(pid)
            assert client.receive(0) is None
            first.ack()
            with contextlib.suppress(fleettrio.ClaimHeld):
                sys.exit(operator.claim(worker))
    """)


def test_child_does_not_keep_the_parents_messages_from_being_delivered_again(run):
    run("""
        fleettrio.connect().send(worker, "task")
        token = os.environ["WORKER_TOKEN"]
        parent = fleettrio.connect(token=token)
        parent.receive()
        if not (pid := fork()):
            message = fleettrio.connect(token=token).receive(30)
            assert (message.text, message.redelivered) == ("task", True)
            sys.exit()
        parent._operations.pool._idle_inbox[0].close_socket()  # as when the parent is killed
        join(pid)
    """)


def test_child_of_a_handler_exits_with_its_own_code(run):
    run("""
        from fleettrio.client.worker import handling
        from types import SimpleNamespace

        with handling(SimpleNamespace(msg_id="task")):
            if not (pid := fork()):
                sys.exit()
        assert pid
        join(pid)
    """)


def test_call_in_progress_stays_with_the_parent(run):
    run("""
        client, server = fleettrio.connect(), fleettrio.connect(token=os.environ["WORKER_TOKEN"])

        def serve():
            task = server.receive()
            while True:
                with contextlib.suppress(fleettrio.MessageFailed):  # until the request is listening
                    return task.reply(server.ask(task.sender, "which?").text)

        def on_question(question):
            if pid := fork():
                join(pid)
                question.reply("this")

        parent = os.getpid()
        threading.Thread(target=serve).start()
        try:
            reply = client.request(worker, "task", on_question=on_question, timeout_s=60)
        except fleettrio.ClientClosed:
            assert os.getpid() != parent and client.agents()
        else:
            assert (os.getpid(), reply.text) == (parent, "this")
    """)


def test_async_and_low_level_clients_work_in_parent_and_child_at_once(run):
    run("""
        async def connect():
            return await fleettrio.connect_async()

        async def send(body):
            for _ in range(20):
                sent = await client.send(worker, body)
                assert sent.deliveries[0].preview == body
                assert low_level.call("show", Show(sent.id)).messages[0].msg_id == sent.id

        client = asyncio.run(connect())
        low_level = Client.connect(resolve_paths(os.environ).socket, os.environ["FLEETTRIO_TOKEN"])
        pid = fork()
        asyncio.run(send("parent" if pid else "child"))
        if pid:
            join(pid)
            assert low_level.call("status", Empty()).host
        low_level.close()
        asyncio.run(client.aclose())
    """)


def test_threads_that_share_a_low_level_client_get_their_own_results(host, new_token):
    home = host.env["FLEETTRIO_HOME"]
    with fleettrio.connect(home=home, token=host.operator_token) as sender, host.client() as client:
        with host.client(new_token(host)) as worker:
            ids = [sender.send(worker.welcome.caller, f"task {number}").id for number in range(4)] * 25
        with ThreadPoolExecutor(4) as pool:
            assert list(pool.map(lambda each: client.call("show", Show(each), 20).messages[0].msg_id, ids)) == ids


def test_errors_keep_their_fields_on_the_way_to_another_process():
    for error in (
        fleettrio.NoIdentity("text", hint="hint", reason="no-identity", exit_code=3),
        fleettrio.ReplyTimeout("text", key="key"),
    ):
        copy = pickle.loads(pickle.dumps(error))  # noqa: S301 - our own data
        assert (type(copy), str(copy), vars(copy)) == (type(error), "text", vars(error))
