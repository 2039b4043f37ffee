"""A spawned harness gets fleettrio's hooks and tools on its command line only if it has no setup."""

import pytest

from fleettrio.daemon.agents.launch.errors import LaunchError
from fleettrio.integrations.harnesses import integration_of
from fleettrio.testing.agents.room import until

PROGRAM = """#!/bin/sh
[ "$1" = --version ] && exit
printf '%s\\n' "$OWN" "$FLEETTRIO_PI" "$@" > new && mv new seen
read line
"""


def spec_of(host, harness, *arguments, wrapper=()):
    program = host.work / harness
    program.write_text(PROGRAM)
    program.chmod(0o755)
    return host.spec(host.profile(*wrapper, str(program), *arguments, harness=harness, env={"OWN": "kept"}))


async def started(host, spec):
    """Return the two variables and the arguments that the program got."""
    await host.launcher.launch(spec)
    await until("the program is running", (host.work / "seen").exists)
    return (host.work / "seen").read_text().splitlines()


@pytest.mark.parametrize("wrapper", [(), ("env", "A=b")])
async def test_harness_without_setup_starts_as_its_launch_command_does(host, wrapper):
    launch = integration_of("pi").launch("pi", ("--model", "m"), {})
    seen = await started(host, spec_of(host, "pi", "--model", "m", wrapper=wrapper))
    assert seen == ["kept", *launch.env.values(), *launch.arguments]


async def test_harness_with_setup_gets_its_hooks_and_tools_too(host):
    seen = await started(host, spec_of(host, "claude", "--model", "m"))
    assert (seen[0], seen[-2:]) == ("kept", ["--model", "m"])
    assert {"--mcp-config", "--settings"} <= set(seen)


async def test_argument_that_turns_off_the_hooks_is_refused(host):
    with pytest.raises(LaunchError) as raised:
        await host.launcher.launch(spec_of(host, "qwen", "--bare"))
    assert (raised.value.reason, await host.launcher.running()) == ("command", {})


async def test_setting_that_turns_off_the_hooks_is_refused(host):
    (host.work / ".qwen").mkdir()
    (host.work / ".qwen/settings.json").write_text('{"disableAllHooks": true}')
    with pytest.raises(LaunchError, match="disableAllHooks") as raised:
        await host.launcher.launch(spec_of(host, "qwen"))
    assert (raised.value.reason, await host.launcher.running()) == ("command", {})
