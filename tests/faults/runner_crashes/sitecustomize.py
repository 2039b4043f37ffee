"""Crash a runner before and after it stores each step, and at git commands that a seed selects.

Python imports this at start-up if its folder is on `PYTHONPATH`. `CRASHES` is a folder with one file for each crash.
With `CRASHES_FROM`, the daemon is killed too, but only at the steps of the tasks from that number on.
"""

import os
import sys


def describe_task(task, first):
    step = task.attempt.step if task.history else "none"
    if first:  # a turn that a kill has cut short is repeated, and must then get further
        outcome = task.attempt.outcome if task.history else ""
        return f"{step}-{task.n}-{task.state}-{task.is_verifying}-{task.turns > len(task.messages)}-{outcome}"
    return f"{step}-{task.n}-{task.state}-{task.turns}-{len(task.messages)}-{task.combined}"


def install(folder, seed, first):
    import contextlib
    import random
    import signal
    import threading

    from fleettrio._util.locks import lock_holder
    from fleettrio.config.paths import resolve_paths
    from fleettrio.runs.host.store import RunStore

    chance = random.Random(f"{seed}-{len(os.listdir(folder))}")
    transaction = RunStore.transaction
    local = threading.local()

    def crash_once(name):
        with contextlib.suppress(FileExistsError), open(f"{folder}/{name}", "x"):
            daemon = lock_holder(resolve_paths(os.environ).store)
            if first and daemon:
                os.kill(daemon, signal.SIGKILL)
            os._exit(0)  # as abrupt as a signal, but the daemon starts the next runner at once

    def noting(put, describe):
        def noted(store, record):
            if getattr(record, "n", 0) >= first:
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

    def on_event(event, _):
        if event == "subprocess.Popen" and not first and chance.random() < 0.02:
            crash_once(f"random-{chance.randrange(15)}")

    RunStore.put = noting(RunStore.put, lambda task: describe_task(task, first))
    RunStore.put_run = noting(RunStore.put_run, lambda run: f"{run.state}-{run.reason}")
    RunStore.transaction = crashing
    sys.addaudithook(on_event)


if "fleettrio.runs" in sys.orig_argv:
    install(os.environ["CRASHES"], os.environ["CRASH_SEED"], int(os.environ.get("CRASHES_FROM", "0")))
