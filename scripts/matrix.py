"""Install fleettrio as a user would, and send a message between two hosts on each supported platform.

The wheel is built from an sdist of the working tree; the git URL installs the last commit. Both are installed in a
temporary directory. uv, the interpreters and RabbitMQ 4.2 are cached in `.matrix/`. RabbitMQ 3.10 is the system's.
"""

from __future__ import annotations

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
from unittest import mock

from fleettrio.config.paths import resolve_paths
from fleettrio.errors import FleetTrioError
from fleettrio.testing.broker_node import BrokerNode
from fleettrio.testing.stopping import stopped_by_signals
from fleettrio.testing.waiting import wait_until

ROOT = Path(__file__).resolve().parent.parent
CACHE = ROOT / ".matrix"
UV = CACHE / "uv" / "bin" / "uv"
SYSTEM = "system"
"""The distribution's own Python, which can be an early patch release, such as 3.11.2 on Debian 12."""
INSTALLATIONS = (
    *((python, source) for python in ("3.11", "3.13", "3.14") for source in ("wheel", "git")),
    (SYSTEM, "wheel"),
    ("3.11", "lowest"),
    ("3.14", "lowest"),
)
"""`lowest` is the wheel with the oldest versions of the direct dependencies that `pyproject.toml` allows."""
DEMO = ("3.14", "wheel", "4.2")
BODY = "matrix ✓ naïve\n\tsecond line\n".encode()
LIMIT_S = 900

DESCRIBE = """
import importlib, importlib.metadata, json, pathlib, pkgutil, platform, sys
import fleettrio
from fleettrio import _accel

assert pathlib.Path(fleettrio.__file__).is_relative_to(sys.prefix), fleettrio.__file__
optional = ("fleettrio.bench", "fleettrio.testing", "fleettrio._accel._fast")
optional += ("fleettrio.daemon.broker.trio_asyncio_loop",)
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


def run(*command: object, cwd: Path, stdin: bytes = b"", **variables: str) -> bytes:
    """Run a command without the caller's Python and fleettrio settings, and return its output."""
    env = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "FLEETTRIO_"))}
    env |= {"UV_CACHE_DIR": str(CACHE / "uv-cache"), "UV_LINK_MODE": "copy", **variables}
    words = list(map(str, command))
    try:
        done = subprocess.run(words, cwd=cwd, env=env, input=stdin, capture_output=True, timeout=LIMIT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Failed(str(error)) from error
    if done.returncode:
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
    prefixes = {each: Path("/usr") if each == SYSTEM else from_conda_forge("python", each) for each, _ in INSTALLATIONS}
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
                    results.append(check(f"demo  {label}", each.details, partial(run, each.program, "demo", cwd=work)))
    return results


def main() -> int:
    CACHE.mkdir(exist_ok=True)
    (CACHE / ".gitignore").write_text("*\n")
    started = time.monotonic()
    # Socket paths below this directory must fit in 100 bytes.
    with stopped_by_signals(), tempfile.TemporaryDirectory(prefix="ft-matrix-", dir="/tmp") as work:
        try:
            results = run_matrix(Path(work))
        except (Failed, FleetTrioError) as error:
            print(f"matrix: {error}", file=sys.stderr)
            return 1
    print(f"matrix: {sum(results)} of {len(results)} cells passed in {time.monotonic() - started:.0f} s")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
