"""The command line that starts pi, and starts it again."""

import json
from pathlib import Path

from fleettrio.integrations.harnesses import integration_of
from fleettrio.integrations.harnesses.programs import hook_argv, mcp_command

PI = integration_of("pi")


def test_extension_precedes_the_users_arguments_and_finds_this_installation():
    launch = PI.launch("pi", ("--", "- a prompt"), {})
    option, extension, *theirs = launch.arguments
    assert (option, theirs, launch.session) == ("--extension", ["--", "- a prompt"], "")
    ((variable, value),) = launch.env.items()
    assert f"process.env.{variable})" in Path(extension).read_text("utf-8")
    settings = json.loads(value)
    server = settings["server"]["config"]
    assert (settings["hook"], [server["command"], *server["args"]]) == (hook_argv(), mcp_command())


def test_relaunch_keeps_the_session_and_restrictions_but_no_key_or_prompt():
    kept, dropped = PI.resume.select(["-c", "-nbt", "-xt", "bash", "--api-key", "secret", "-na", "@task.md", "go"])
    assert (kept, dropped) == (["-nbt", "-xt", "bash", "-na"], ["--api-key"])
    assert PI.launch("pi", (*PI.resume.continuing("earlier", {}), *kept), {}).session == "earlier"
