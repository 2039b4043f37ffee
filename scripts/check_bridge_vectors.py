"""Check `fleettrio-bridge` against a folder of `amq-bridge` test vectors: `check_bridge_vectors.py FOLDER`.

The folder has `cases.json`, the roots `sender/` and `receiver/`, and envelopes in `v1/` and `v2-derived/`. Each case
runs through the real commands, and exporting each message must reproduce its envelopes byte for byte.
"""

import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from fleettrio._util.files import list_messages, make_folder
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.amq.spool import enqueue
from fleettrio.bridge.envelope import parse, signed_bytes

SENDER, RECEIVER, HANDLE = "mac", "grok", "claude"


def copy_root(source: Path, scratch: str, settings: str) -> Root:
    root = Root(Path(tempfile.mkdtemp(dir=scratch)))
    shutil.copytree(source / "bridge", root.bridge)
    for path in root.path.rglob("*"):
        path.chmod(0o700 if path.is_dir() else 0o600)
    root.settings_file.touch(0o600)
    root.settings_file.write_text(settings)
    return root


def bridge(root: Root, *arguments: str | Path) -> tuple[int, Any]:
    command = [sys.executable, "-m", "fleettrio.bridge", *arguments, "--root", root.path, "--json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if not done.stdout:
        sys.exit(f"{arguments[0]} printed no result: {done.stderr}")
    return done.returncode, json.loads(done.stdout)


def apply_file(root: Root, file: Path) -> str:
    make_folder(root.drop)
    shutil.copy(file, root.drop)
    match bridge(root, "apply-file", "--allow-source-host", SENDER):
        case 0, {"applied": [applied], "refused": []}:
            return "replayed" if applied["receipt"].get("replayed") else "committed"
        case 3, {"applied": [], "refused": [refusal]}:
            return "conflict" if refusal["reason"] == "conflict" else "refused"
        case other:
            return repr(other)


def check_case(folder: Path, scratch: str, case: dict[str, Any]) -> Iterator[str]:
    root, result = copy_root(folder / "receiver", scratch, f'receive = ["{HANDLE}"]'), ""
    for step in case["steps"]:
        if step == "drain":
            bridge(root, "drain", HANDLE)
        elif step == "revoke":
            (root.trusted / SENDER).unlink()
        else:
            result = apply_file(root, folder / step)
    new = root.inbox(HANDLE) / "new"
    names = list_messages(new)
    if (result, len(names)) != (case["expect"], case["new_files"]):
        yield f"{case['name']}: {result} with {len(names)} files, expected {case['expect']} with {case['new_files']}"
    elif name := case.get("file"):
        expected = (folder / case["steps"][-1]).with_name(name).read_bytes()
        if names != [name] or (new / name).read_bytes() != expected:
            yield f"{case['name']}: the Maildir file differs from {name}"


def check_signing(folder: Path, scratch: str, message: Path, envelope: Path, canonical: Path) -> Iterator[str]:
    expected = json.loads(envelope.read_bytes())
    root = copy_root(folder / "sender", scratch, f"peers.{RECEIVER}.wire = {expected['version']}")
    outbox = root.outbox(expected["source_handle"])
    enqueue(outbox, expected["source_message_id"], expected["dest_alias"], message.read_bytes())
    [name] = bridge(root, "export", RECEIVER, "--out", root.path)[1]["exported"]
    exported = (root.path / name).read_bytes()
    if exported != envelope.read_bytes():
        yield f"{envelope}: signing gives another envelope"
    if signed_bytes(parse(exported)) != canonical.read_bytes():
        yield f"{canonical}: the signed bytes differ"


def main(folder: Path) -> None:
    cases, messages = json.loads((folder / "cases.json").read_bytes()), sorted(folder.glob("v1/*/xfer-*.md"))
    problems = [] if cases and messages else [f"{folder} has no cases or no messages"]
    with tempfile.TemporaryDirectory() as scratch:
        for message in messages:
            v1, v2 = message.parent, folder / "v2-derived" / f"{message.parent.name}.json"
            problems += check_signing(folder, scratch, message, v1 / "envelope.json", v1 / "canonical.bin")
            problems += check_signing(folder, scratch, message, v2, v2.with_suffix(".canonical.bin"))
            cases.append({"name": v2.name, "steps": [v2], "expect": "committed", "new_files": 1})
        for case in cases:
            problems += check_case(folder, scratch, case)
        line = bridge(copy_root(folder / "sender", scratch, ""), "identity", "public")[1]["line"]
    if line != (folder / "sender" / "identity-public.txt").read_text().strip():
        problems.append("the public line differs")
    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(cases)} cases passed and {2 * len(messages)} envelopes reproduced")


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve())
