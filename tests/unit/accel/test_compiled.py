"""The compiled extension loads, releases the GIL and does not leak memory."""

import os
import pathlib
import subprocess
import sys
import threading

import nacl.signing

from tests.unit.accel.implementations import COMPILED, selected_implementation

[FAST] = COMPILED


def test_signature_verification_releases_the_gil() -> None:
    key = nacl.signing.SigningKey(bytes(32))
    message = bytes(65536)
    item = (bytes(key.verify_key), key.sign(message).signature, message)
    started, stop, counted = threading.Event(), threading.Event(), [0]

    def count() -> None:
        started.set()
        with open(os.devnull, "wb", buffering=0) as devnull:
            while not stop.is_set():
                devnull.write(b"x")  # releases the GIL on each iteration
                counted[0] += 1

    counter = threading.Thread(target=count)
    # Disable forced thread switches, so that the counter runs only if verify_many() releases the GIL.
    interval = sys.getswitchinterval()
    sys.setswitchinterval(3600)
    try:
        counter.start()
        started.wait()
        before = counted[0]
        assert FAST.verify_many([item] * 256) == [True] * 256
        during = counted[0] - before
    finally:
        stop.set()
        sys.setswitchinterval(interval)
        counter.join()
    assert during > 100


def test_nothing_leaks_in_a_fresh_process() -> None:
    script = pathlib.Path(__file__).with_name("leak_script.py")
    run = subprocess.run([sys.executable, str(script)], capture_output=True, text=True)
    assert run.returncode == 0, run.stdout + run.stderr


def test_extension_loads_in_a_fresh_process() -> None:
    assert selected_implementation() == ["compiled", ""]


def test_missing_libsodium_function_falls_back_to_pure_python() -> None:
    implementation, problem = selected_implementation(
        "import _ctypes, nacl._sodium, nacl.bindings", "nacl._sodium.__file__ = _ctypes.__file__"
    )
    assert implementation == "pure"
    assert "crypto_sign_ed25519_verify_detached" in problem


def test_another_size_of_the_hash_state_falls_back_to_pure_python() -> None:
    implementation, problem = selected_implementation(
        "import nacl.bindings", "nacl.bindings.crypto_generichash_STATEBYTES = 448"
    )
    assert (implementation, "448" in problem) == ("pure", True)
