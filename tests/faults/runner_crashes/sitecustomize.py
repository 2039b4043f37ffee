"""Crash a runner before and after it stores each step, and at git commands that a seed selects.

Python imports this at start-up if its folder is on `PYTHONPATH`. `CRASHES` is a folder with one file for each crash.
"""

import os
import sys


def install(folder, seed):
    import contextlib
    import random
    import threading

    from fleettrio.runs.host.store import RunStore

    chance = random.Random(f"{seed}-{len(os.listdir(folder))}")
    transaction = RunStore.transaction
    local = threading.local()

    def crash_once(name):
        with contextlib.suppress(FileExistsError), open(f"{folder}/{name}", "x"):
            os._exit(0)  # as abrupt as a signal, but the daemon starts the next runner at once

    def noting(put, describe):
        def noted(store, record):
            local.steps = [*getattr(local, "steps", ()), describe(record)]
            put(store, record)

        return noted

    @contextlib.contextmanager
    def crashing(store, *, writes=True):
        is_outermost = threading.get_ident() not in store._open
        with transaction(store, writes=writes) as database:
            yield database
            steps = vars(local).pop("steps", ()) if is_outermost else ()
            for step in steps[:1]:
                crash_once(f"before-{step}")
        for step in steps[:1]:
            crash_once(f"after-{step}")

    def describe_task(task):
        return f"{task.attempt.step}-{task.n}-{task.state}-{task.turns}-{len(task.messages)}-{task.combined}"

    def on_event(event, _):
        if event == "subprocess.Popen" and chance.random() < 0.02:
            crash_once(f"random-{chance.randrange(15)}")

    RunStore.put = noting(RunStore.put, describe_task)
    RunStore.put_run = noting(RunStore.put_run, lambda run: f"{run.state}-{run.reason}")
    RunStore.transaction = crashing
    sys.addaudithook(on_event)


if "fleettrio.runs" in sys.orig_argv:
    install(os.environ["CRASHES"], os.environ["CRASH_SEED"])
