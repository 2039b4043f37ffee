"""Signatures and encryption give the same bytes if PyNaCl's private module is missing or has changed."""

import subprocess
import sys

import pytest

from fleettrio.testing.hosts import clean_environment
from fleettrio.wire import cipher
from tests.architecture.sources import ROOT
from tests.unit.accel.implementations import selected_implementation

PREPARE = """
import sys, types, nacl.bindings, nacl._sodium as real
def replace(module):
    sys.modules["nacl._sodium"] = nacl._sodium = module
def change(**functions):
    names = {f"crypto_aead_xchacha20poly1305_ietf_{verb}": verb for verb in ("encrypt", "decrypt")}
    lib = types.SimpleNamespace(**{name: functions.get(verb, getattr(real.lib, name)) for name, verb in names.items()})
    replace(types.SimpleNamespace(ffi=real.ffi, lib=lib, __file__=real.__file__))
"""
MISSING, EMPTY = "replace(None)", "replace(types.ModuleType('nacl._sodium'))"
CHANGES = {
    "missing": MISSING,
    "empty": EMPTY,
    "other parameters": "change(encrypt=lambda text: 0)",
    "other results": "change(encrypt=lambda *_: 0)",
    "other status": "change(decrypt=lambda *given: 0 * real.lib.crypto_aead_xchacha20poly1305_ietf_decrypt(*given))",
}


def test_the_installed_library_is_called_directly():
    assert {cipher.encrypt.__module__, cipher.decrypt.__module__} == {cipher.__name__}


@pytest.mark.parametrize("change", CHANGES)
def test_the_public_functions_take_over(change):
    check = "from fleettrio.wire import cipher; assert (cipher.encrypt, cipher.decrypt) == cipher._PUBLIC"
    implementation, _ = selected_implementation(PREPARE, CHANGES[change], check)
    assert implementation == "pure" or CHANGES[change] not in (MISSING, EMPTY)


@pytest.mark.release
@pytest.mark.parametrize(
    ("change", "no_extensions"), [("missing", ""), ("missing", "1"), ("other results", "")], ids=str
)
def test_the_frozen_vectors_and_refusals_hold(change, no_extensions):
    tests = [f"tests/unit/wire/test_{name}.py" for name in ("sealed_vectors", "sealing", "signing")]
    script = f"{PREPARE}\n{CHANGES[change]}\nimport pytest; sys.exit(pytest.main(sys.argv[1:]))"
    env = {**clean_environment(), "FLEETTRIO_NO_EXTENSIONS": no_extensions}
    command = [sys.executable, "-c", script, "-q", *tests]
    done = subprocess.run(command, cwd=ROOT, env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
