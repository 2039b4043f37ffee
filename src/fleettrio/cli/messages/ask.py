"""`ask` and `answer`: synchronous questions to a recipient that is currently listening."""

import signal
import sys
import time
from collections.abc import Sequence
from types import FrameType

import click

from fleettrio.cli.common.body import read_body
from fleettrio.cli.common.connect import connect
from fleettrio.cli.common.on_host import connect_for
from fleettrio.cli.common.options import DURATION, BodyArgument, file_option, json_option
from fleettrio.cli.common.output import note, print_error, print_json
from fleettrio.cli.common.wait import Waiter, worst_exit
from fleettrio.client.connection import Client, ConnectionLost
from fleettrio.errors import STOPPED, is_failure
from fleettrio.schema import MessageView, SendResult, Wait, Waited
from fleettrio.schema.asks import Answer, Ask

_GRACE_S = 5.0
"""Extra wait beyond the question's timeout, so that the daemon reports the expiry first."""
_RECEIPT_TIMEOUT_S = 4.0
"""How long `answer` waits for a receipt confirming that the answer arrived in time."""


class _AnswerWaiter(Waiter):
    """Waits for the answer to a question. The question is withdrawn when the command exits."""

    def __init__(self, client: Client, asked: Sequence[MessageView], *, as_json: bool) -> None:
        super().__init__(client, asked, "answer", as_json=as_json)

    def wait_for_answer(self, timeout_s: float) -> int:
        """Wait for the answer, print it and return the exit code. The daemon enforces the timeout."""
        try:
            self.run(time.monotonic() + timeout_s + _GRACE_S)
        except KeyboardInterrupt:
            self.line.clear()
            self._client.close()
            note("interrupted; the question was withdrawn")
            return STOPPED
        except ConnectionLost as problem:
            self.line.clear()
            print_error(f"the question was lost: {problem}", "ask again once the daemon is running")
            return problem.exit_code
        finally:
            self.line.clear()
        return self.finish()


@click.command(
    epilog="\b\nExamples:\n"
    "  fleettrio ask lead@alpha 'which port does the broker use?'\n"
    "  fleettrio ask lead 'may I drop the table?' --timeout 2m\n"
    "  git diff | fleettrio ask lead@alpha -"
)
@click.argument("to", metavar="NAME")
@click.argument("body", cls=BodyArgument, required=False, metavar="[QUESTION|-]")
@file_option
@click.option("--timeout", type=DURATION, default="10m", show_default=True, help="How long the question stays open.")
@click.option("--no-wait", is_flag=True, help="Return immediately; the answer is injected into your current turn.")
@json_option
def ask(to: str, body: str | None, file: str | None, timeout: float, no_wait: bool, as_json: bool) -> int:
    """Ask a question and wait for the answer.

    The recipient must be listening, for example in `send --wait` or `inbox --take --wait`, and responds with `fleettrio
    answer`. Unlike messages, questions are not queued: if the recipient is not listening, the command exits immediately
    with 3. Only a model's question to the sender of its task stays open, and wakes a model or notifies an operator.

    The answer goes to standard output: as it is for the operator, and framed for an agent unless it passes --json.
    Ctrl-C withdraws the question.
    """
    question = read_body(body, file)
    signal.signal(signal.SIGTERM, _interrupt)
    with connect() as client:
        asked: Waited = client.call("ask", Ask(to=to, body=question, timeout_s=timeout, wait=not no_wait, limit_s=0.0))
        if not no_wait:
            note(f"{asked.messages[0].short} to {asked.messages[0].recipient}")
            return _AnswerWaiter(client, asked.messages, as_json=as_json).wait_for_answer(timeout)
    if as_json:
        print_json(asked)
    return _report(asked.messages[0], as_json=as_json)


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    """Treat SIGTERM like Ctrl-C."""
    raise KeyboardInterrupt


@click.command(
    epilog="\b\nExamples:\n  fleettrio answer 9f31c2d4 '4711, and keep it'\n  ./lookup.sh | fleettrio answer 9f31c2d4 -"
)
@click.argument("message_id", metavar="ID")
@click.argument("body", cls=BodyArgument, required=False, metavar="[ANSWER|-]")
@file_option
@json_option
def answer(message_id: str, body: str | None, file: str | None, as_json: bool) -> int:
    """Answer a question.

    ID is the question's id, or @last for the message that you fetched last. A late answer is discarded: the command
    exits with 4 if the question has expired, and with 3 if the asker has stopped waiting for another reason.
    """
    text = read_body(body, file)
    client, message_id = connect_for(message_id)
    with client:
        result: SendResult = client.call("answer", Answer(message_id, text))
        view = result.messages[0]
        if not is_failure(view.exit_code):
            receipt: Waited = client.call("wait", Wait([view.msg_id], "delivered", _RECEIPT_TIMEOUT_S))
            view = receipt.messages[0]
    if as_json:
        print_json(SendResult(result.trace_id, [view]))
    return _report(view, as_json=as_json)


def _report(view: MessageView, *, as_json: bool) -> int:
    code = worst_exit([view])
    if code:
        print_error(f"{view.short} to {view.recipient}: {view.sentence}", f"fleettrio show {view.short}")
    elif not as_json:
        print(f"{view.short}  {view.sentence}")
        sys.stdout.flush()
    return code
