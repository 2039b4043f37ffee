"""Both implementations pass the frozen vectors, and the vector file matches its generator."""

import pathlib
import subprocess
import sys
from types import ModuleType
from typing import Any

import pytest

from fleettrio.errors import MalformedEnvelope
from tests.support.vectors.load import FILE, VECTORS, named
from tests.unit.accel.implementations import IMPLEMENTATIONS

each_implementation = pytest.mark.parametrize(
    "impl", IMPLEMENTATIONS, ids=lambda module: module.__name__.rpartition("_")[2]
)


def from_json(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: bytes.fromhex(value["hex"]) if isinstance(value, dict) else value for name, value in fields.items()}


@each_implementation
@pytest.mark.parametrize("case", named("headers"))
def test_header_is_canonical_both_ways(impl: ModuleType, case: dict[str, Any]) -> None:
    fields, canonical = from_json(case["fields"]), bytes.fromhex(case["canonical"])
    assert impl.encode_header(fields) == canonical
    decoded = impl.decode_header(canonical)
    assert decoded == fields
    assert [type(decoded[name]) for name in fields] == [type(value) for value in fields.values()]


@each_implementation
@pytest.mark.parametrize("case", named("refusedHeaders"))
def test_refused_header(impl: ModuleType, case: dict[str, Any]) -> None:
    with pytest.raises(MalformedEnvelope):
        impl.decode_header(bytes.fromhex(case["bytes"]))


@each_implementation
@pytest.mark.parametrize("case", VECTORS["batches"], ids=lambda case: f"batch of {case['n']}")
def test_batch(impl: ModuleType, case: dict[str, Any]) -> None:
    leaves = [bytes.fromhex(leaf) for leaf in case["leaves"]]
    root, proofs = impl.merkle(leaves)
    assert root == bytes.fromhex(case["root"])
    for message in case["messages"]:
        header, body, proof = (bytes.fromhex(message[name]) for name in ("header", "body", "proof"))
        leaf = impl.leaf_of(header, body)
        assert leaf == leaves[message["index"]] == bytes.fromhex(message["leaf"])
        assert proofs[message["index"]] == proof
        assert impl.root_of(leaf, proof) == (root, case["n"])
    key, sig, signed = (bytes.fromhex(case[name]) for name in ("publicKey", "sig", "signed"))
    assert impl.verify_many([(key, sig, signed), (key, sig, signed + b"\0")]) == [True, False]


@each_implementation
@pytest.mark.parametrize("case", named("refusedProofs"))
def test_refused_proof(impl: ModuleType, case: dict[str, Any]) -> None:
    with pytest.raises(MalformedEnvelope):
        impl.root_of(bytes.fromhex(case["leaf"]), bytes.fromhex(case["proof"]))


def test_generator_reproduces_the_committed_vectors(tmp_path: pathlib.Path) -> None:
    generated = tmp_path / "made.json"
    # Isolated mode (-I) keeps the generator from importing fleettrio from the source tree.
    subprocess.run([sys.executable, "-I", str(FILE.with_name("make.py")), str(generated)], check=True)
    assert generated.read_text() == FILE.read_text()
    assert "fleettrio" not in [
        line.split()[1].partition(".")[0]
        for line in FILE.with_name("make.py").read_text().splitlines()
        if line.startswith(("import ", "from "))
    ]
