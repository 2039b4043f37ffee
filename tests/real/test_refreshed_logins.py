"""A client refreshes an expired login inside the boundary of a run. This module also runs as its provider."""

import base64
import json
import ssl
import sys
import threading
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest
import trustme

from fleettrio.testing.agents.room import SOURCE
from fleettrio.testing.waiting import wait_until
from tests.real.model import Handler
from tests.real.run_machines import (
    PROJECT,
    RUN,
    edit_json,
    install_clients,
    item,
    log_in_to_opencode,
    project_terminal,
    replace_file,
    review,
    run_script,
    steps_of,
    succeeding,
    wait_finished,
)
from tests.real.run_model import RunModel
from tests.support.opencode_database import execute
from tests.support.ssh.network import STATE, add_machine, network

PORT = 8_443
URL = f"http://127.0.0.1:{PORT}"
LIFETIME_S = 86_400
SCOPES = ["user:inference", "user:profile"]


def token(generation):
    """Return an access token. The first has expired."""
    account = {"chatgpt_plan_type": "plus", "chatgpt_account_id": "test", "chatgpt_user_id": "ann"}
    claims = json.dumps({"exp": 2**32 + generation if generation else 1, "https://api.openai.com/auth": account})
    return f"test.{base64.urlsafe_b64encode(claims.encode()).decode().rstrip('=')}.test"


def login(client, generation):
    """Return the text of a client's login file, or of opencode's row."""
    access, refresh = token(generation), f"refresh-{generation}"
    expires = 1_000 * int(time.time() + LIFETIME_S) if generation else 1
    claude = {"accessToken": access, "refreshToken": refresh, "expiresAt": expires, "scopes": SCOPES}
    codex = {"id_token": access, "access_token": access, "refresh_token": refresh, "account_id": "test"}
    refreshed_at = datetime.now(UTC).isoformat() if generation else "2020-01-01T00:00:00Z"
    logins = {
        "claude": {"claudeAiOauth": claude | {"subscriptionType": "max"}},
        "codex": {"tokens": codex, "last_refresh": refreshed_at},
        "opencode": {"type": "oauth", "methodID": "test", "access": access, "refresh": refresh, "expires": expires},
    }
    return json.dumps(logins[client])


FILES = {
    "claude": ".claude/.credentials.json",
    "codex": ".codex/auth.json",
    "opencode": ".local/share/opencode/opencode.db",
}
READ_LOGIN = "SELECT value FROM credential"
PLUGIN = f"""let latest = {{}}
async function exchange(old) {{
  const response = await fetch("{URL}/oauth/token", {{ method: "POST", body: old.refresh }})
  if (!response.ok) throw new Error("the refresh token has expired")
  const {{ access_token: access, refresh_token: refresh, expires_in }} = await response.json()
  return {{ ...old, access, refresh, expires: Date.now() + 1000 * expires_in }}
}}
function refresh(old) {{
  if (latest.of !== old.refresh) latest = {{ of: old.refresh, result: exchange(old) }}
  return latest.result
}}
const method = {{ id: "test", type: "oauth", label: "Test" }}
const add = (editor) => editor.method.update({{ integrationID: "scripted", method, authorize() {{}}, refresh }})
export default {{ id: "login", setup: async (context) => void (await context.integration.transform(add)) }}
"""
"""Each of opencode's subscriptions is such a plugin, but has the fixed addresses of its provider."""


class LoginHandler(Handler):
    """Accepts only the latest tokens. As a proxy, it answers for the fixed address at which Claude Code refreshes.

    The file `generation` has their number. While `expired` exists, only the refresh token is valid.
    """

    refreshing = threading.Lock()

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
        with self.refreshing:
            generation = int(Path("generation").read_text())
            if self.headers["authorization"] != f"Bearer {token(generation)}" or Path("expired").exists():
                return self._refresh(generation)
        return super().do_POST()

    def _refresh(self, generation):
        request = self.rfile.read(int(self.headers["content-length"] or 0))
        if not (self.path.endswith("/oauth/token") and f"refresh-{generation}".encode() in request):
            return self._send({"error": {"type": "authentication_error", "message": "The token has expired."}}, 401)
        Path("generation").write_text(str(generation := generation + 1))
        Path("expired").unlink(missing_ok=True)
        access = token(generation)
        tokens = {"id_token": access, "access_token": access, "refresh_token": f"refresh-{generation}"}
        return self._send(tokens | {"expires_in": LIFETIME_S, "scope": " ".join(SCOPES)})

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


def logged_in_desk(net, client):
    """Return a machine whose login has expired."""
    desk = add_machine(net, "desk")
    install_clients(desk, [client])
    desk.sh("echo 0 > generation; touch expired")
    path = f"{SOURCE}:{Path(__file__).parents[2]}"
    desk.sh(f"PYTHONPATH={path} setsid {sys.executable} -m {__name__} >> model.log 2>&1 < /dev/null &")
    wait_until("the provider listens", (desk.home / "authority.pem").exists)
    variables = f"NODE_EXTRA_CA_CERTS=$HOME/authority.pem CODEX_REFRESH_TOKEN_URL_OVERRIDE={URL}/oauth/token"
    desk.sh(f"""sed -i "s,$(cat model.url),{URL},g" bin/{client} .codex/config.toml .config/opencode/opencode.json
        sed -i 's,CLAUDE_CODE_OAUTH_TOKEN=dummy,,; s,exec env,& {variables},' bin/{client}
        sed -i 's/^env_key.*/requires_openai_auth = true/; 1i chatgpt_base_url = "{URL}"' .codex/config.toml""")
    desk.write(".config/opencode/plugins/login.js", PLUGIN)
    if client == "opencode":
        desk.sh("""sed -i 's/, "apiKey": "none"//' .config/opencode/opencode.json""")
        log_in_to_opencode(desk, json.loads(login(client, 0)))
    else:
        desk.write(FILES[client], login(client, 0))
    return desk


def replace_login(desk, client, text):
    if client == "opencode":
        execute(desk.home / FILES[client], "UPDATE credential SET value = ?", text)
    else:
        replace_file(desk, FILES[client], text)


def login_in(file):
    return execute(file, READ_LOGIN)[0][0] if file.suffix == ".db" else file.read_text()


def copies_of(desk, client):
    return [*desk.home.glob(f"{STATE}/clients/**/{Path(FILES[client]).name}")]


def has_generation(file, generation):
    text = login_in(file)
    return token(generation) in text and f'"refresh-{generation}"' in text


def expire(desk, client):
    """Let the access token expire. Codex goes by a refusal, and the others by the time in their login."""
    desk.sh("touch expired")
    if client == "claude":
        tokens = json.loads((desk.home / FILES[client]).read_text())["claudeAiOauth"]
        edit_json(desk, FILES[client], claudeAiOauth=tokens | {"expiresAt": 1})
    if client == "opencode":
        expired = json.loads(login_in(desk.home / FILES[client])) | {"expires": 1}
        replace_login(desk, client, json.dumps(expired))
        (copy,) = copies_of(desk, client)
        wait_until("the copy has expired too", lambda: json.loads(login_in(copy)) == expired)


def assert_passed(desk, tasks):
    wait_finished(desk, 120)
    code, report = review(desk)
    results = [(task["state"], task["attempts"], task["verified"]) for task in report["tasks"]]
    assert (code, results) == (0, [("passed", 1, "done")] * tasks)


@pytest.mark.parametrize("mode", ["default", "terminal"])
@pytest.mark.parametrize("client", ["claude", "codex", "opencode"])
def test_refreshes_reach_the_user_and_both_agents(client, mode):
    """The agents wait at each gate, in the middle of their turns. Every refresh invalidates the earlier tokens."""
    with network("desk") as net:
        desk = logged_in_desk(net, client)
        own = desk.home / FILES[client]
        with project_terminal(desk, [item(n, "gates") for n in (1, 2)], desk) as terminal:

            def pass_gate(number, *jobs):
                """Open a gate, and wait until the model has accepted a further request of each job."""
                desk.sh(f"touch {' '.join(f'{job}-gate-{number}' for job in jobs)}")
                for job in jobs:
                    wait_until(f"{job} is past gate {number}", lambda job=job: len(steps_of(desk, job)) > number, 60)

            print(terminal.run(f"{RUN} --with {client}:2 {'--terminal' * (mode == 'terminal')}"))
            pass_gate(0, "t1", "t2")
            wait_until("the user has the first refresh", lambda: has_generation(own, 1))

            desk.sh("echo 2 > generation")
            replace_login(desk, client, login(client, 2))
            edit_json(desk, ".claude.json", numStartups=100)
            copies = copies_of(desk, client)
            assert len(copies) == (client != "claude")
            wait_until("the copy has the user's refresh", lambda: all(has_generation(each, 2) for each in copies))
            pass_gate(1, "t1", "t2")

            expire(desk, client)
            pass_gate(2, "t1")
            pass_gate(2, "t2")
            wait_until("the user has an agent's refresh", lambda: has_generation(own, 3))

            expire(desk, client)
            desk.sh("touch t2-gate-3")
            wait_until("the user has the other agent's refresh", lambda: has_generation(own, 4))
            desk.sh("touch t1-gate-3")
            assert_passed(desk, 2)
        assert has_generation(own, int((desk.home / "generation").read_text()))
        assert json.loads((desk.home / ".claude.json").read_text())["hasCompletedOnboarding"]


SQL = f"""sql() {{ {sys.executable} -m sqlite3 ~/{STATE}/clients/*/data/opencode/opencode.db "$1"; }}"""
DAMAGES = {
    "codex": [
        f"(cd $CODEX_HOME && {damage} && until grep -qs refresh-1 auth.json; do sleep 0.1; done)"
        for damage in ("rm auth.json", ": > auth.json", "echo '{}' > auth.json", "ln -sf ~/shop/.env auth.json")
    ],
    "opencode": [
        f"""{SQL}; sql "{damage}" && until sql '{READ_LOGIN}' | grep -q refresh-1; do sleep 0.1; done"""
        for damage in ("DELETE FROM credential", "UPDATE credential SET value = '{}'")
    ],
}
"""Commands that damage the copy, and wait until it is restored."""


@pytest.mark.parametrize("client", ["codex", "opencode"])
def test_an_agent_that_damages_its_login_leaves_the_users_intact(client):
    with network("desk") as net:
        desk = logged_in_desk(net, client)
        script = [*map(succeeding, DAMAGES[client])]
        _, _, results = run_script(desk, client, [*script, ("patch", "shop/t1.py", "WEIGHT = 0")])
        assert ["exit=0" in result for result in results[: len(script)]] == [True] * len(script)
        assert has_generation(desk.home / FILES[client], 1)
        assert (desk.home / "shop/.env").read_text() == PROJECT[".env"]


if __name__ == "__main__":
    Provider()
    threading.Event().wait()
