"""A worker that logs each task that it starts. It kills itself the first time that it gets the task `fatal`."""

import os
import signal
import sys
from pathlib import Path

from fleettrio import connect

LOG = Path(sys.argv[1])


def handle(message):
    with LOG.open("a") as log:
        log.write(f"{message.text}\n")
    if message.text == "fatal" and LOG.read_text().count("fatal") == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    return message.text.upper()


with connect() as client:
    client.serve(handle, prefetch=16)
