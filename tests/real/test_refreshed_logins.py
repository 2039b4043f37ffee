"""A client refreshes an expired login inside the boundary of a run. This module also runs as its provider."""

import base64
import json
import ssl
import sys
import threading
from pathlib import Path

import pytest
import trustme

from fleettrio.testing.agents.room import SOURCE
from fleettrio.testing.waiting import wait_until
from tests.real.model import Handler
from tests.real.run_machines import RUN, install_clients, item, project_terminal, review, wait_finished
from tests.real.run_model import RunModel
from tests.support.ssh.network import add_machine, network

PORT = 8_443
URL = f"http://127.0.0.1:{PORT}"


def token(expires_at):
    account = {"chatgpt_plan_type": "plus", "chatgpt_account_id": "test"}
    claims = json.dumps({"exp": expires_at, "https://api.openai.com/auth": account})
    return f"test.{base64.urlsafe_b64encode(claims.encode()).decode().rstrip('=')}.test"


OLD, NEW = token(1), token(2**32)
CLAUDE = {"accessToken": OLD, "refreshToken": "first", "expiresAt": 1, "scopes": ["user:inference", "user:profile"]}
CODEX = {"id_token": OLD, "access_token": OLD, "refresh_token": "first", "account_id": "test"}
LOGINS = {
    "claude": (".claude/.credentials.json", {"claudeAiOauth": CLAUDE | {"subscriptionType": "max"}}),
    "codex": (".codex/auth.json", {"tokens": CODEX, "last_refresh": "2020-01-01T00:00:00Z"}),
}


class LoginHandler(Handler):
    """Accepts only the new token. As a proxy, it answers for the fixed address at which Claude Code refreshes."""

    def do_CONNECT(self):  # noqa: N802 - the server calls it by this name
        if self.path != "platform.claude.com:443":
            return self.send_error(403)
        self.send_response(200)
        self.end_headers()
        with self.server.tls.wrap_socket(self.connection, server_side=True) as tunnel:
            return LoginHandler(tunnel, self.client_address, self.server)

    def do_GET(self):  # noqa: N802 - as above
        if not self.path.endswith("/accounts/check"):
            return super().do_GET()
        routing = {"workspace_backend_origin": "https://127.0.0.1", "account_routing_override": "NO_CONSTRAINT"}
        return self._send({"accounts": [{"id": "test", **routing}]})

    def do_POST(self):  # noqa: N802 - as above
        if self.headers["authorization"] == f"Bearer {NEW}":
            return super().do_POST()
        request = self.rfile.read(int(self.headers["content-length"] or 0))
        if not (self.path.endswith("/oauth/token") and b"first" in request):
            return self._send({"error": {"type": "authentication_error", "message": "The token has expired."}}, 401)
        tokens = {"id_token": NEW, "access_token": NEW, "refresh_token": "second"}
        return self._send(tokens | {"expires_in": 86_400, "scope": " ".join(CLAUDE["scopes"])})

    def _send(self, body, status=200):
        self._answer(json.dumps(body).encode(), "application/json", status)


class Provider(RunModel):
    def server_bind(self):
        self.server_address, self.RequestHandlerClass = ("127.0.0.1", PORT), LoginHandler
        super().server_bind()

    def server_activate(self):
        super().server_activate()
        authority, self.tls = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert("platform.claude.com").configure_cert(self.tls)
        authority.cert_pem.write_to_path("authority.pem")


@pytest.mark.parametrize("mode", ["default", "terminal"])
@pytest.mark.parametrize("client", ["claude", "codex"])
def test_an_expired_login_is_refreshed_and_saved(client, mode):
    with network("desk") as net:
        desk = add_machine(net, "desk")
        install_clients(desk, [client])
        path = f"{SOURCE}:{Path(__file__).parents[2]}"
        desk.sh(f"PYTHONPATH={path} setsid {sys.executable} -m {__name__} >> model.log 2>&1 < /dev/null &")
        wait_until("the provider listens", (desk.home / "authority.pem").exists)
        variables = f"NODE_EXTRA_CA_CERTS=$HOME/authority.pem CODEX_REFRESH_TOKEN_URL_OVERRIDE={URL}/oauth/token"
        desk.sh(f"""sed -i "s,$(cat model.url),{URL},g" bin/{client} .codex/config.toml
            sed -i 's,CLAUDE_CODE_OAUTH_TOKEN=dummy,,; s,exec env,& {variables},' bin/{client}
            sed -i 's/^env_key.*/requires_openai_auth = true/; 1i chatgpt_base_url = "{URL}"' .codex/config.toml""")
        file, login = LOGINS[client]
        desk.write(file, json.dumps(login))
        with project_terminal(desk, [item(1, "plain")], desk) as terminal:
            print(terminal.run(f"{RUN} --with {client} {'--terminal' * (mode == 'terminal')}"))
            wait_finished(desk, 120)
            code, report = review(desk)
        (task,) = report["tasks"]
        assert (code, task["state"], task["attempts"], task["verified"]) == (0, "passed", 1, "done")
        saved = (desk.home / file).read_text()
        assert (NEW in saved, '"second"' in saved, OLD in saved) == (True, True, False)


if __name__ == "__main__":
    Provider()
    threading.Event().wait()
