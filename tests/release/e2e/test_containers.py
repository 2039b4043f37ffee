"""Run the recipes for containers and forwarded sockets as printed, with bubblewrap and a real sshd."""

import contextlib
import json
import os

from tests.e2e.tutorial import run_page
from tests.support.e2e.containers import GUIDE, bwrap_wrapper
from tests.support.ssh.network import STATE, add_machine, allow_login, network


def test_recipes_exchange_files_as_the_tokens_agent():
    # The shell is closed last, when it has been killed.
    with contextlib.ExitStack() as shells, network("desk", "box") as net:
        desk, box = add_machine(net, "desk"), add_machine(net, "box")
        allow_login(desk, box)
        desk.env["PATH"] += f"{os.pathsep}{desk.home}/.fleettrio/bin"
        desk.install("bwrap", bwrap_wrapper())
        shells.enter_context(desk.log_in(desk.as_user))

        run_page(GUIDE.partition("\n## Run Claude Code")[0], {"desk": desk})

        received = json.loads(desk.run("fleettrio inbox --all --json"))["messages"]
        assert [message["sender"].partition("@")[0] for message in received] == ["job", "job"]
        assert not (box.home / STATE).exists()
        assert desk.run(f"cd work; ~/contain test -e ~/{STATE} || echo hidden") == "hidden\n"
        for wrapper in ("~/contain", "~/on-box"):  # from the operator's terminal, without a token
            assert desk.run(f"cd ~/work; {wrapper} fleettrio list 2> /dev/null || echo $?") == "3\n"
