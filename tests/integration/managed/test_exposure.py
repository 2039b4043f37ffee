"""An advertised broker, in a network namespace that the test creates. Namespaces exist only on Linux."""

import json
import os
import subprocess
import sys

import pytest

SCRIPT = """
import json, os, socket, ssl, psutil
from fleettrio.cli.admin.managed_broker import set_up_broker, start_broker, stop_broker
from fleettrio.config.paths import resolve_paths
from fleettrio.managed.admin import find_broker

paths = resolve_paths(os.environ)
set_up_broker(["192.0.2.7"], None)
try:
    start_broker(paths)
    tls = ssl.create_default_context(cafile=find_broker(paths).ca_file)
    tls.wrap_socket(socket.create_connection(("192.0.2.7", 5671)), server_hostname="192.0.2.7").close()
    print(json.dumps([c.laddr for c in psutil.net_connections() if c.status == psutil.CONN_LISTEN]))
finally:
    stop_broker(paths)
"""

if sys.platform == "linux":

    @pytest.mark.slow
    def test_only_the_tls_port_is_reachable_from_outside(home):
        network = 'ip link set lo up && ip address add 192.0.2.7/32 dev lo && exec "$@"'
        command = ["unshare", "--net", "--map-root-user", "sh", "-c", network, "sh", sys.executable, "-c", SCRIPT]
        env = {name: os.environ[name] for name in ("PATH", "PYTHONPATH", "RABBITMQ_SBIN") if name in os.environ}
        env |= {"FLEETTRIO_HOME": str(home), "PATH": f"{env['PATH']}:/usr/sbin"}
        result = subprocess.run(command, env=env, capture_output=True, text=True)
        assert result.returncode == 0, result.stderr
        listeners = json.loads(result.stdout.splitlines()[-1])
        assert {port for address, port in listeners if address not in ("127.0.0.1", "::1")} == {5671}
