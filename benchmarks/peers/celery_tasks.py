"""Celery with its durable settings, echoing tasks. WINDOW is the prefetch of each of its worker processes."""

import os

import job
from celery import Celery, signals

app = Celery("peer", broker=job.URL, backend="rpc://")
app.conf.update(
    broker_transport_options={"confirm_publish": True},
    result_persistent=True,
    task_acks_late=True,
    worker_prefetch_multiplier=job.WINDOW,
    worker_redirect_stdouts=False,
)
TIMEOUT_S = 240


@app.task(name="echo")
def echo(text: str) -> str:
    return text


def random_text() -> str:
    return os.urandom(job.JOB["body"] // 2).hex()


def serve() -> None:
    signals.worker_ready.connect(lambda **_: job.ready(), weak=False)
    app.worker_main(["--quiet", "worker", f"--concurrency={job.COUNT}", "--without-mingle", "--without-gossip"])


def run_batch(texts: list[str]) -> list[str]:
    return [result.get(TIMEOUT_S) for result in [echo.delay(text) for text in texts]]


def batch() -> None:
    run_batch([random_text() for _ in range(job.WARMUP)])
    texts = [random_text() for _ in range(job.COUNT)]
    meter = job.Meter()
    replies = run_batch(texts)
    meter.end(got=sum(reply == text for reply, text in zip(replies, texts, strict=True)))


def call() -> None:
    trips, is_last = job.RoundTrips(), False
    while not is_last:
        text = random_text()
        trips.begin()
        if echo.delay(text).get(TIMEOUT_S) != text:
            raise SystemExit("a call got the wrong reply")
        is_last = trips.end()
    trips.report()


job.run({"serve": serve, "batch": batch, "call": call})
