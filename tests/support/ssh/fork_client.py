"""Run `fleettrio ARGUMENTS` as a fork of this machine's `fork_server`, which is started if it is not running.

It imports almost nothing, since it starts for every command.
"""

import _socket
import marshal
import os
import sys

ADDRESS = "\0fork-server"
"""An abstract socket belongs to one network namespace, and ends with its process."""


def start_server():
    channel = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    try:
        channel.bind(ADDRESS)
    except OSError:
        return
    os.set_inheritable(channel.fileno(), True)
    argv = [sys.executable, "-P", f"{os.path.dirname(__file__)}/../fork_server.py", str(channel.fileno())]
    env = {name: value for name, value in os.environ.items() if name != "FLEETTRIO_TOKEN"}
    streams = [(os.POSIX_SPAWN_OPEN, number, os.devnull, os.O_RDWR, 0) for number in range(3)]
    os.posix_spawnp("setsid", ["setsid", *argv], env, file_actions=streams)  # some builds lack `setsid=True`
    channel.close()


def main():
    start_server()
    channel = _socket.socket(_socket.AF_UNIX, _socket.SOCK_DGRAM)
    channel.connect(ADDRESS)
    reports, theirs = os.pipe()
    request = marshal.dumps((["fleettrio", *sys.argv[1:]], dict(os.environ)))
    descriptors = theirs, channel.fileno(), os.open(".", os.O_PATH), 0, 1, 2
    rights = b"".join(each.to_bytes(4, sys.byteorder) for each in descriptors)
    channel.sendmsg([request], [(_socket.SOL_SOCKET, _socket.SCM_RIGHTS, rights)])
    os.close(theirs)
    os.read(reports, 4)  # the pid
    code = os.read(reports, 4)
    sys.exit(int.from_bytes(code, signed=True) if code else "the fork server exited")


if __name__ == "__main__":
    main()
