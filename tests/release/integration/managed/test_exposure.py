"""An advertised broker, in network and mount namespaces that the test creates. Namespaces exist only on Linux."""

import json
import os
import subprocess
import sys

SCRIPT = """
import json, os, socket, ssl, psutil
from fleettrio.cli.admin.managed_broker import set_up_broker, start_broker, stop_broker
from fleettrio.config.paths import resolve_paths
from fleettrio.deploy.broker.admin import find_broker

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
SYSTEM_FILES = {
    "conf.d/site.conf": "listeners.ssl.site = 5001",
    "rabbitmq.conf": "listeners.ssl.system = 5002",
    "advanced.config": "[{rabbit, [{tcp_listeners, [5003]}]}].",
    "rabbitmq-env.conf": "NODE_PORT=5004",
    "enabled_plugins": "[rabbitmq_stomp].",
}
CALLER_VARIABLES = {
    "RABBITMQ_NODE_PORT": "5005",
    "RABBITMQ_CONFIG_FILES": "/etc/rabbitmq/conf.d",
    "ERL_FLAGS": "-rabbit tcp_listeners [5006]",
}

if sys.platform == "linux":

    def test_only_the_tls_port_is_reachable_whatever_the_system_configures(home, tmp_path):
        system = tmp_path / "etc"
        (system / "conf.d").mkdir(parents=True)
        for name, text in SYSTEM_FILES.items():
            (system / name).write_text(f"{text}\n")
        script = (
            "ip link set lo up && ip address add 192.0.2.7/32 dev lo"
            ' && { [ ! -d /etc/rabbitmq ] || mount --bind "$0" /etc/rabbitmq; } && exec "$@"'
        )
        unshare = ["unshare", "--net", "--mount", "--map-root-user"]
        command = [*unshare, "sh", "-c", script, system, sys.executable, "-c", SCRIPT]
        env = {name: os.environ[name] for name in ("PATH", "PYTHONPATH", "RABBITMQ_SBIN") if name in os.environ}
        env |= CALLER_VARIABLES | {"FLEETTRIO_HOME": str(home), "PATH": f"{env['PATH']}:/usr/sbin"}
        result = subprocess.run(command, env=env, capture_output=True, text=True)
        assert result.returncode == 0, result.stderr
        listeners = json.loads(result.stdout.splitlines()[-1])
        assert {port for address, port in listeners if address not in ("127.0.0.1", "::1")} == {5671}
