"""Delivery through the file that Qwen Code watches."""

import json

import pytest
import trio

from fleettrio.errors import ConfigError
from fleettrio.transports.base import DeliveryOutcome, Text
from fleettrio.transports.input_file import InputFile
from fleettrio.transports.nonces import PromptConfirmations

NAME = "input-0123456789abcdef.jsonl"
TEXT = Text(framed="the body", notice="the notice", short_id="89abcdef", nonce="0123abcd")


async def deliver(folder, echoes):
    transport = InputFile(["node", "qwen", f"--input-file={folder / NAME}"], folder, echoes)
    return (await transport.deliver(await transport.reserve("idle"), TEXT)).outcome


@pytest.mark.parametrize("outcome", [DeliveryOutcome.SUBMITTED, DeliveryOutcome.UNCONFIRMED])
async def test_only_the_notice_is_written_and_only_during_the_delivery(tmp_path, nursery, autojump_clock, outcome):
    echoes, commands = PromptConfirmations(), []

    async def client():
        await trio.sleep(0.5)
        commands.append(json.loads((tmp_path / NAME).read_text()))
        echoes.confirm(commands[0]["text"] if outcome is DeliveryOutcome.SUBMITTED else "another prompt")

    nursery.start_soon(client)
    assert await deliver(tmp_path, echoes) is outcome
    assert (commands, list(tmp_path.glob("*input*"))) == ([{"type": "submit", "text": TEXT.tagged_notice}], [])


async def test_message_stays_queued_if_the_file_cannot_be_written(tmp_path):
    assert await deliver(tmp_path / "missing", PromptConfirmations()) is DeliveryOutcome.NOTHING_WRITTEN


@pytest.mark.parametrize("argument", ["--yolo", "--input-file={}/mine.jsonl", f"--input-file={{}}/../{NAME}"])
def test_any_other_file_is_refused(tmp_path, argument):
    with pytest.raises(ConfigError):
        InputFile(["qwen", argument.format(tmp_path)], tmp_path, PromptConfirmations())
