"""Stories about tasks and replies: bodies arrive unchanged and without duplicates, even across crashes."""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from fleettrio.demo.examples import Example, examples
from fleettrio.demo.lead import Lead, StoryFailed, Task
from fleettrio.demo.stage import LEAD, WORKER
from fleettrio.demo.stories.common import REPLY_TIMEOUT_S, TURN_TIMEOUT_S, ids, report_reply, verify_replies
from fleettrio.states import state_word


def delegate_and_reply(lead: Lead) -> None:
    """Delegate and reply: the lead and the operator send sample tasks, and each arrives byte for byte"""
    stage = lead.stage
    with ThreadPoolExecutor(max_workers=2) as pool:
        futures = [
            pool.submit(lead.delegate, example.name, example.body, TURN_TIMEOUT_S, as_operator=number % 2 == 1)
            for number, example in enumerate(examples())
        ]
        for example, future in zip(examples(), futures, strict=True):
            with stage.narrator.progress(f"{WORKER} is working on {example.name}"):
                task, reply = future.result()
            report_reply(lead, task, lead.check(task, reply))


def late_reply(lead: Lead) -> None:
    """Late reply: a reply survives while alpha, beta and the broker are all down"""
    stage = lead.stage
    example = examples()[0]
    stage.worker.hold()
    task, early = lead.delegate(example.name, b"Take your time. " + example.body, 3.0)
    if early is not None:
        raise StoryFailed(f"reply {early.short} arrived while the worker should have been holding it")
    stage.narrator.say(f"{LEAD} sent {stage.narrator.id(task.short)} ({task.name}) and timed out (exit code 6)")
    stage.narrator.until(f"{WORKER} to read it", lambda: stage.worker.find("read", task.short), TURN_TIMEOUT_S)
    stage.alpha.kill()
    stage.narrator.say("killed alpha's daemon (SIGKILL)")
    stage.worker.release()
    replied = stage.narrator.until(
        f"{WORKER} to reply", lambda: stage.worker.find("answered", task.short), TURN_TIMEOUT_S
    )
    stage.narrator.say(f"{WORKER} sent reply {stage.narrator.id(replied['reply'][-8:])}, which is queued in the broker")
    stage.beta.stop()
    stage.kill_broker()
    stage.narrator.say("stopped beta and killed the broker (SIGKILL); restarting only alpha and the broker")
    stage.alpha.begin()
    stage.start_broker()
    stage.alpha.wait_ready()
    reply = lead.collect([task], REPLY_TIMEOUT_S)[task.msg_id]
    stage.narrator.say(f"{LEAD} fetched the reply with `fleettrio inbox --take` while beta was still offline")
    report_reply(lead, task, lead.check(task, reply))


def broker_killed(lead: Lead) -> None:
    """Broker crash: sends fail visibly while the broker is down, and succeed when retried"""
    stage = lead.stage
    bodies = _numbered(6)
    sent = [lead.send(*item) for item in bodies[:2]]
    stage.narrator.say(f"{LEAD} sent {ids(stage, sent)}")
    stage.kill_broker()
    stage.narrator.say("killed the broker (SIGKILL); the lead keeps sending")
    during_outage = [lead.send(*item) for item in bodies[2:4]]
    for task in during_outage:
        stage.narrator.say(
            f"sending {stage.narrator.id(task.short)} exited with code {task.code} ({state_word(task.state)})"
        )
    if any(task.code == 0 for task in during_outage):
        raise StoryFailed("a send reported success while the broker was down")
    stage.start_broker()
    for host in stage.hosts:
        host.wait_ready()
    stage.narrator.say("restarted the broker, and both hosts reconnected automatically; retrying the failed sends")
    sent += [_retry_until_sent(lead, task) for task in during_outage]
    sent += [lead.send(*item) for item in bodies[4:]]
    verify_replies(lead, sent)


def beta_killed(lead: Lead) -> None:
    """Daemon crash: beta is killed with tasks in flight, and none is lost or delivered twice"""
    stage = lead.stage
    bodies = _numbered(4)
    stage.worker.hold()
    sent = [lead.send(*item) for item in bodies[:3]]
    stage.narrator.until(
        f"{WORKER} to start work", lambda: any(stage.worker.find("read", t.short) for t in sent), TURN_TIMEOUT_S
    )
    stage.beta.kill()
    stage.narrator.say(f"{LEAD} sent {ids(stage, sent)}; killed beta's daemon (SIGKILL) during the first")
    late = lead.send(*bodies[3])
    stage.worker.release()
    stage.beta.start()
    stage.narrator.say(f"{LEAD} sent {stage.narrator.id(late.short)} meanwhile; restarted the daemon, not the worker")
    verify_replies(lead, [*sent, late])


def _numbered(count: int) -> list[tuple[str, bytes]]:
    """Return `count` (name, body) pairs, numbered so that all bodies differ."""
    bodies: Sequence[Example] = examples()
    chosen = [bodies[index % len(bodies)] for index in range(count)]
    return [(f"task {n}", b"%d of %d. " % (n, count) + e.body) for n, e in enumerate(chosen, 1)]


def _retry_until_sent(lead: Lead, task: Task) -> Task:
    def attempt() -> Task | None:
        tried = lead.retry(task)
        return tried if tried.code == 0 else None

    return lead.stage.narrator.until(f"the retry of {task.short} to succeed", attempt, TURN_TIMEOUT_S)
