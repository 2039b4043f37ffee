"""Install fleettrio as a user would, and send a message between two hosts on each supported platform.

The wheel is built from an sdist of the working tree; the git URL installs the last commit. Both are installed in a
temporary directory. uv, the interpreters and RabbitMQ 4.2 are cached in `.matrix/`. RabbitMQ 3.10 is the system's.

The last cells upgrade a managed broker from 3.10 to 4.2. `matrix.py upgrade` runs only those, with the fleettrio of
this interpreter.
"""

import argparse
import contextlib
import dataclasses
import json
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

from fleettrio.config.paths import resolve_paths
from fleettrio.deploy.broker.settings import files_of
from fleettrio.errors import FAILED, NO_BROKER, UNKNOWN, WAITING, FleetTrioError
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.ports import held_port
from fleettrio.testing.stopping import stopped_by_signals
from fleettrio.testing.waiting import wait_until
from fleettrio.wire.signing import SKEW_MS

ROOT = Path(__file__).resolve().parent.parent
CACHE = ROOT / ".matrix"
UV = CACHE / "uv" / "bin" / "uv"
INSTALLATIONS = tuple(("3.15", source) for source in ("wheel", "git", "lowest"))
"""`lowest` is the wheel with the oldest versions of the direct dependencies that `pyproject.toml` allows."""
DEMO = ("3.15", "wheel", "4.2")
BODY = "matrix ✓ naïve\n\tsecond line\n".encode()
LIMIT_S = 900

DESCRIBE = """
import importlib, importlib.metadata, json, pathlib, pkgutil, platform, sys
import fleettrio
from fleettrio import _accel

assert pathlib.Path(fleettrio.__file__).is_relative_to(sys.prefix), fleettrio.__file__
optional = ("fleettrio.bench", "fleettrio.testing", "fleettrio._fast")
for module in pkgutil.walk_packages(fleettrio.__path__, "fleettrio."):
    if not module.name.startswith(optional) and not module.name.endswith("__main__"):
        importlib.import_module(module.name)
versions = {each.name.lower(): each.version for each in importlib.metadata.distributions()}
print(json.dumps([platform.python_version(), _accel.IMPLEMENTATION, versions]))
"""
"""Import the whole product, so that a name missing from an old dependency is found, and print the versions."""


class Failed(Exception):
    """A step of one cell failed."""


@dataclasses.dataclass(frozen=True)
class Installation:
    """A virtual environment with fleettrio in it."""

    program: Path
    python: str
    details: str


def run(*command: object, cwd: Path, stdin: bytes = b"", codes: tuple[int, ...] = (0,), **variables: str) -> bytes:
    """Run a command without the caller's Python and fleettrio settings, check its exit code and return its output."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "FLEETTRIO_"))}
    env |= {"UV_CACHE_DIR": str(CACHE / "uv-cache"), "UV_LINK_MODE": "copy", **variables}
    words = list(map(str, command))
    try:
        done = subprocess.run(words, cwd=cwd, env=env, input=stdin, capture_output=True, timeout=LIMIT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failed(str(error)) from error
    if done.returncode not in codes:
        output = (done.stdout + done.stderr).decode(errors="replace").splitlines()[-30:]
        raise Failed("\n".join([f"{' '.join(words)[:200]}: exit {done.returncode}", *output]))
    return done.stdout


def cached(name: str, create: Callable[[Path], object]) -> Path:
    """Return a directory in the cache, creating it unless an earlier run completed it."""
    folder = CACHE / name
    if not (folder / ".complete").exists():
        print(f"matrix: installing {name} in {CACHE}", flush=True)
        shutil.rmtree(folder, ignore_errors=True)
        create(folder)
        (folder / ".complete").touch()
    return folder


def from_conda_forge(package: str, version: str) -> Path:
    def create(folder: Path) -> None:
        if shutil.which("micromamba") is None:
            raise Failed(f"micromamba is needed to install {package} {version}: install it and put it on PATH")
        options = ("--yes", "--quiet", "--override-channels", "--channel", "conda-forge", "--prefix", folder)
        run("micromamba", "create", *options, f"{package}={version}", cwd=CACHE)

    return cached(f"{package}-{version}", create)


def install_uv(folder: Path) -> None:
    run(sys.executable, "-m", "venv", folder, cwd=CACHE)
    run(folder / "bin" / "python", "-m", "pip", "install", "--quiet", "uv", cwd=CACHE)


def build_sdist(work: Path) -> Path:
    """Build from a copy of the files that git does not ignore, so that no earlier build output gets in."""
    source = work / "source"
    listing = run("git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", cwd=ROOT)
    for name in filter(None, os.fsdecode(listing).split("\0")):
        if (ROOT / name).is_file():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, source / name)
    run(UV, "build", "--sdist", "--python", sys.executable, "--out-dir", work, source, cwd=work)
    shutil.rmtree(source)
    return next(work.glob("*.tar.gz"))


def install(work: Path, interpreter: Path, version: str, source: str, sdist: Path) -> Installation:
    folder, wheels = work / f"{version}-{source}", work / f"wheel-{version}"
    python = folder / "bin" / "python"
    run(UV, "venv", "--python", interpreter, folder, cwd=work)
    if source == "git":
        wanted = [f"fleettrio @ git+{ROOT.as_uri()}@{run('git', 'rev-parse', 'HEAD', cwd=ROOT).decode().strip()}"]
    else:
        if not wheels.exists():
            run(UV, "build", "--wheel", "--python", interpreter, "--out-dir", wheels, sdist, cwd=work)
        wanted = list(map(str, wheels.glob("*.whl")))
    direct = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    if source == "lowest":  # only requirements that are named to uv count as direct
        wanted += ["--resolution", "lowest-direct", *direct]
    run(UV, "pip", "install", "--compile-bytecode", "--python", python, *wanted, cwd=work)
    release, implementation, versions = json.loads(run(python, "-c", DESCRIBE, cwd=work))
    if source == "lowest":
        shown = [name for name in sorted(versions) if any(each.startswith((f"{name}>", f"{name}=")) for each in direct)]
        print(f"matrix: lowest on {release}:", ", ".join(f"{name} {versions[name]}" for name in shown), flush=True)
    libraries = "  ".join(f"{name} {versions[name]}" for name in ("trio", "aio-pika", "click"))
    extension = "not compiled" if implementation == "pure" else "compiled"
    return Installation(folder / "bin" / "fleettrio", release, f"{libraries}  extension {extension}")


@contextlib.contextmanager
def rabbitmq(work: Path, version: str, prefix: Path | None) -> Iterator[tuple[BrokerNode, str]]:
    """Start a private node from the installation in `prefix`, or the system's. Yield it and its exact version."""
    variables = {}
    if prefix is not None:
        path = os.pathsep.join([f"{prefix}/bin", f"{prefix}/lib/erlang/bin", os.environ["PATH"]])
        variables = {"PATH": path, "RABBITMQ_SBIN": f"{prefix}/lib/rabbitmq/sbin"}
    with mock.patch.dict(os.environ, variables), BrokerNode(work / f"rabbitmq-{version}") as node:
        if not (release := node.version()).startswith(f"{version}."):
            raise Failed(f"RabbitMQ {version} is needed, but {release} was found: set RABBITMQ_SBIN to its scripts")
        yield node, release
        node.kill()


def send_between_two_hosts(program: Path, node: BrokerNode, work: Path) -> None:
    """Add a host by hand with the installed command, and compare the received body with the one that was sent."""
    vhost = secrets.token_hex(4)
    node.add_vhost(vhost)
    uri = node.uri(vhost=vhost, password="guest")  # noqa: S106 - the default login of a private loopback node

    def on(host: str, *arguments: str, stdin: bytes = b"", token: str = "") -> bytes:
        home = work / f"{vhost}-{host}"
        return run(program, *arguments, cwd=work, stdin=stdin, FLEETTRIO_HOME=str(home), FLEETTRIO_TOKEN=token)

    def operator_token(host: str) -> str:
        return resolve_paths({"FLEETTRIO_HOME": str(work / f"{vhost}-{host}")}).token_file.read_text().strip()

    on("desk", "init", "--host", "desk", "--new-fleet", "matrix", "--broker", uri)
    printed = on("box", "init", "--host", "box", "--broker", uri).decode()
    desk, box = operator_token("desk"), operator_token("box")
    line = next(word for word in printed.split() if word.startswith("ft-host-1:"))
    on("desk", "host", "add", line, "--yes", token=desk)
    (work / "fleet.cbor").write_bytes(on("desk", "host", "export", token=desk))
    on("box", "host", "import", "fleet.cbor", "--yes", token=box)
    with contextlib.ExitStack() as stack:
        for host, token in (("desk", desk), ("box", box)):
            stack.callback(on, host, "down", token=token)
            on(host, "up", "--wait-ready", token=token)
        reader = json.loads(on("box", "attach", "--name", "reader", "--takes", "pull", "--json", token=box))["token"]
        wait_until("desk lists the reader", lambda: b"reader@box" in on("desk", "list", token=desk))
        on("desk", "send", "reader@box", "-", "--no-reply", stdin=BODY, token=desk)
        (message,) = json.loads(on("box", "inbox", "--take", "--wait", "60", "--json", token=reader))["messages"]
        if (body := on("box", "show", message["msg_id"], "--body", token=reader)) != BODY:
            raise Failed(f"sent {BODY!r}, but received {body!r}")


def expect(what: str, found: object, wanted: object) -> None:
    if found != wanted:
        raise Failed(f"{what}: expected {wanted!r}, but found {found!r}")


def upgrade_managed_broker(program: Path, prefix: Path, work: Path, is_saved: bool) -> None:
    """Let RabbitMQ 4.2 refuse the data of 3.10, rebuild the broker, and exchange messages between two joined hosts.

    Unless `is_saved`, the folder has neither saved logins nor a version, like one from release 0.2.0.
    """
    folder = Path(tempfile.mkdtemp(dir=work))
    homes = {host: resolve_paths({"FLEETTRIO_HOME": str(folder / host)}) for host in ("desk", "box", "pi")}
    files, newer = files_of(homes["desk"]), {"RABBITMQ_SBIN": f"{prefix}/lib/rabbitmq/sbin"}

    def on(host: str, *arguments: str, token: str = "", **options: Any) -> bytes:
        file = homes[host].token_file
        token = token or (file.read_text().strip() if file.exists() else "")
        return run(program, *arguments, cwd=work, FLEETTRIO_HOME=str(folder / host), FLEETTRIO_TOKEN=token, **options)

    def send(host: str, to: str) -> str:
        sent = on(host, "send", f"reader@{to}", "-", "--no-reply", "--json", stdin=BODY, codes=(0, WAITING))
        return str(json.loads(sent)["messages"][0]["msg_id"])

    def receive(host: str) -> list[tuple[str, bytes]]:
        taken = json.loads(on(host, "inbox", "--take", "--wait", "60", "--json", token=readers[host]))["messages"]
        return [(each["msg_id"], on(host, "show", each["msg_id"], "--body", token=readers[host])) for each in taken]

    def outcome(host: str, msg_id: str) -> tuple[str, str]:
        shown = json.loads(on(host, "show", msg_id, "--json", codes=(0, FAILED, UNKNOWN, WAITING)))["messages"][0]
        return shown["state"], shown["reason"]

    def series() -> str:
        return (files.data_folder / "version").read_text().rpartition(".")[0]

    with contextlib.ExitStack() as stack:
        with held_port() as held:
            port = str(held.getsockname()[1])
        for host in homes:
            stack.callback(on, host, "down")
        on("desk", "up", "--with-broker", "--host", "desk", "--advertise", "127.0.0.1", "--port", port)
        expect("the system's RabbitMQ", series(), "3.10")
        readers = {}
        for host in ("box", "pi"):
            on(host, "join", on("desk", "invite", host).decode().strip())
            readers[host] = json.loads(on(host, "attach", "--name", "reader", "--takes", "pull", "--json"))["token"]
        wait_until("box lists the reader", lambda: b"reader@pi" in on("box", "list"))
        on("pi", "down")
        lost, sent_at = send("box", "pi"), time.monotonic()
        on("desk", "down")
        for file in () if is_saved else (files.logins_file, files.queues_file, files.data_folder / "version"):
            file.unlink()

        on("desk", "up", codes=(NO_BROKER,), **newer)
        checks = json.loads(on("desk", "doctor", "--json", codes=(FAILED,), **newer))["checks"]
        expect("doctor names the cause", "broker-data-refused" in [each["reason"] for each in checks], True)
        time.sleep(max(0, sent_at + SKEW_MS / 1000 - time.monotonic()))  # a later loss is reported only at expiry
        on("desk", "broker", "rebuild", **newer)
        expect("folders with old data", len([*files.folder.glob("data-*")]), 1)
        on("desk", "restart", "--with-broker", "--wait-ready")
        expect("the remembered RabbitMQ", series(), "4.2")

        for host in ("box", "pi"):
            on(host, "up", "--wait-ready")
        wait_until("box learns of the loss", lambda: outcome("box", lost) == ("failed", "broker-rebuilt"))
        on("box", "send", "--retry", lost, codes=(0, WAITING))
        expect("the resent message", receive("pi"), [(lost, BODY)])
        for sender, recipient in (("box", "pi"), ("pi", "box"), ("desk", "box")):
            wait_until("the reader is listed", lambda: f"reader@{recipient}".encode() in on(sender, "list"))  # noqa: B023
            msg_id = send(sender, recipient)
            expect(f"the message from {sender} to {recipient}", receive(recipient), [(msg_id, BODY)])


def check_upgrades(program: Path, work: Path) -> list[bool]:
    prefix, label = from_conda_forge("rabbitmq-server", "4.2"), "upgrade  managed broker  RabbitMQ 3.10 to 4.2"
    cells = (("logins saved", True), ("logins only in the old data", False))
    return [check(label, details, upgrade_managed_broker, program, prefix, work, saved) for details, saved in cells]


def check(label: str, details: str, step: Callable[..., object], *arguments: object) -> bool:
    """Run one cell and print its line."""
    started, problem = time.monotonic(), ""
    try:
        step(*arguments)
    except (Failed, FleetTrioError) as error:
        problem = f"\n{error}"
    print(
        f"{'FAIL' if problem else 'ok':4}  {label}  {details}  {time.monotonic() - started:.0f} s{problem}", flush=True
    )
    return not problem


def run_matrix(work: Path) -> list[bool]:
    cached("uv", install_uv)
    prefixes = {each: from_conda_forge("python", each) for each, _ in INSTALLATIONS}
    interpreters = {version: prefix / "bin" / "python3" for version, prefix in prefixes.items()}
    brokers = {"3.10": None, "4.2": from_conda_forge("rabbitmq-server", "4.2")}
    sdist, installed, results = build_sdist(work), {}, []
    for version, source in INSTALLATIONS:
        print(f"matrix: installing fleettrio ({source}) on Python {version}", flush=True)
        try:
            installed[version, source] = install(work, interpreters[version], version, source, sdist)
        except Failed as error:
            print(f"FAIL  install  Python {version}  {source}\n{error}", flush=True)
            results += [False] * len(brokers)
    for series, prefix in brokers.items():
        with rabbitmq(work, series, prefix) as (node, release):
            for (version, source), each in installed.items():
                label = f"Python {each.python:8} {source:6}  RabbitMQ {release:6}"
                results.append(check(f"send  {label}", each.details, send_between_two_hosts, each.program, node, work))
                if (version, source, series) == DEMO:
                    stories = partial(run, each.program, "demo", "--scenario=all", cwd=work)
                    results.append(check(f"demo  {label}", each.details, stories))
    demo = installed.get(DEMO[:2])
    return [*results, *(check_upgrades(demo.program, work) if demo else [False])]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("only", nargs="?", choices=["upgrade"], help="run only these cells")
    only = parser.parse_args().only
    CACHE.mkdir(exist_ok=True)
    (CACHE / ".gitignore").write_text("*\n")
    started = time.monotonic()
    # Socket paths below this directory must fit in 100 bytes.
    with stopped_by_signals(), tempfile.TemporaryDirectory(prefix="ft-matrix-", dir="/tmp") as work:
        try:
            program = Path(sys.executable).with_name("fleettrio")
            results = check_upgrades(program, Path(work)) if only else run_matrix(Path(work))
        except (Failed, FleetTrioError) as error:
            print(f"matrix: {error}", file=sys.stderr)
            return 1
    print(f"matrix: {sum(results)} of {len(results)} cells passed in {time.monotonic() - started:.0f} s")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
