"""A program that imports the modules of one `fleettrio` command, and then forks a process for each run of it.

Its arguments are the descriptor of a socket and the command's name. `tests.support.plugins.forks` is its client.
"""

import gc
import marshal
import os
import runpy
import socket
import sys

DAEMON = "daemon"
"""The name that stands for `up --foreground`."""
MAX_REQUEST = 1 << 17


def load(command):
    """Import what the command imports before it runs, in the same order, so that a missing import still fails."""
    if command in ("send", "reply", "inbox", "list", "status", "show"):
        __import__("fleettrio.cli.quick")
    from fleettrio.cli.main import cli

    cli.get_command(None, "up" if command == DAEMON else command)
    if command == DAEMON:
        for module in ("main", "broker.amqp"):
            __import__(f"fleettrio.daemon.{module}")


def serve(channel):
    """Answer requests until the client closes the socket. Return only in a new process, with its request."""
    while True:
        data, streams, _, _ = socket.recv_fds(channel, MAX_REQUEST, 3)
        if not data:
            os._exit(0)
        request = marshal.loads(data)  # noqa: S302  from the parent
        if not streams:
            pid, status = os.waitpid(request, os.WNOHANG)
            answer = os.waitstatus_to_exitcode(status) if pid else None
        elif not (answer := os.fork()):
            return streams, *request
        for stream in streams:
            os.close(stream)
        channel.send(marshal.dumps(answer))


def main():
    descriptors = os.listdir("/proc/self/fd")
    load(sys.argv[2])
    assert os.listdir("/proc/self/fd") == descriptors, "an import opened a file, which all forks would share"
    assert len(os.listdir("/proc/self/task")) == 1, "an import started a thread, which a fork would lack"
    kind = getattr(sys.modules.get("random"), "Random", ())
    generators = [found for found in gc.get_objects() if issubclass(type(found), kind)]  # such as Trio's scheduler's
    gc.freeze()  # a collection would copy every page

    with socket.socket(fileno=int(sys.argv[1])) as channel:
        streams, sys.argv[1:], env, cwd = serve(channel)
    os.setsid()
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    os.chdir(cwd)
    os.environ.update(env)
    for generator in generators:
        generator.seed()
    runpy.run_module("fleettrio", run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
