"""The address of the metrics endpoint."""

import json

import pytest

from fleettrio.config.settings import load_config
from fleettrio.errors import ConfigError


def address(home, value):
    (home / "fleettrio.toml").write_text(f"[metrics]\nlisten = {json.dumps(value)}\n")
    return load_config({"FLEETTRIO_HOME": str(home)}).metrics.address()


def test_endpoint_is_off_unless_the_file_or_the_environment_enables_it(home):
    env = {"FLEETTRIO_HOME": str(home)}
    assert load_config(env).metrics.address() is None
    assert load_config({**env, "FLEETTRIO_METRICS_LISTEN": "9464"}).metrics.address() == ("127.0.0.1", 9464)


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("", None),
        (9464, ("127.0.0.1", 9464)),
        (" 9464 ", ("127.0.0.1", 9464)),
        ("192.0.2.1:65535", ("192.0.2.1", 65535)),
        ("localhost:9464", ("localhost", 9464)),
        ("box-1.example.:80", ("box-1.example.", 80)),
        ("[::1]:9464", ("::1", 9464)),
        ("[fe80::1%eth0]:9464", ("fe80::1%eth0", 9464)),
    ],
)
def test_valid_address(home, value, expected):
    assert address(home, value) == expected


@pytest.mark.parametrize(
    "value",
    [
        *(0, -1, 65536, True, 94.64, ["9464"], "9" * 5000, "٩٤٦٤"),
        *(":9464", "*:9464", "0:9464", "127.0.0.1", "127.1:9464", "localhost", "localhost:http", "::1:9464"),
        *("[box]:9464", "a..b:9464", "x" * 64 + ":9464", "a\0b:9464", "http://127.0.0.1:9464/metrics"),
    ],
    ids=lambda value: repr(value)[:30],
)
def test_invalid_address_is_one_error_under_its_key(home, value):
    with pytest.raises(ConfigError) as caught:
        address(home, value)
    (problem,) = caught.value.problems
    assert problem.startswith("metrics.listen: ")
