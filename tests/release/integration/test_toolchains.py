"""Runs with real toolchains in a closed home folder. micromamba and npm download them from their registries."""

import http.server
import io
import json
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import threading
from pathlib import Path

import pytest

from tests.e2e.network import OUTSIDE_TMP
from tests.support.mirror import mirror_variables
from tests.support.nights import DONE, Night

TOKEN = "made-up-8f3a1c9e7b2d4f60"
KEPT_VARIABLES = ("LANG", "TZ", "SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS", "FLEETTRIO_")
PYTHON = f".local/share/uv/python/cpython-{{}}-linux-{os.uname().machine}-gnu"
PROFILE = """
export SDKMAN_DIR="$HOME/.sdkman" PNPM_HOME="$HOME/.local/share/pnpm"
export JAVA_HOME="$SDKMAN_DIR/candidates/java/current/lib/jvm"
for folder in .local/bin .local/share/mise/shims .npm-global/bin sdk/go/bin .sdkman/candidates/java/current/bin; do
    PATH="$HOME/$folder:$PATH"
done
PATH="$PATH:$HOME/work/other/bin"
. ~/.config/shell/more.sh
"""
FILES = {
    "dotfiles/profile": PROFILE,
    "dotfiles/notes": "private",
    ".config/shell/more.sh": "export GREETING=hello PROJECT_ROOT=~/work CGO_ENABLED=0",
    ".config/mise/config.toml": '[tools]\nnode = "26"',
    ".editorconfig": "root = true",
    "package.json": "{}",
    ".gradle/gradle.properties": "greeting=hello",
    ".m2/settings.xml": "<settings><offline>true</offline></settings>",
    ".gitconfig": "[user]\nname = A\nemail = a@b.test\n[include]\npath = ~/.gitconfig.local",
    "work/other/.env": "private",
    "work/other/bin/tool": "",
    "go/src/other/.env": "private",
}


class Registry(http.server.BaseHTTPRequestHandler):
    """A private npm registry with one package."""

    def do_GET(self):
        about = {"name": "@shop/pad", "version": "1.0.0"}
        if self.path.endswith(".tgz"):
            body = tarball({"package/package.json": json.dumps(about), "package/index.js": "module.exports = 42"})
        else:
            about["dist"] = {"tarball": f"http://{self.headers['Host']}/pad.tgz"}
            index = {"name": "@shop/pad", "dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": about}}
            body = json.dumps(index).encode()
        is_authorised = self.headers["Authorization"] == f"Bearer {TOKEN}"
        self.send_response(200 if is_authorised else 401)
        self.end_headers()
        self.wfile.write(body if is_authorised else b"")


def tarball(files):
    with tarfile.open(fileobj=(archive := io.BytesIO()), mode="w:gz") as tar:
        for name, text in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text)
            tar.addfile(entry, io.BytesIO(text.encode()))
    return archive.getvalue()


def conda_install(folder, *packages):
    subprocess.run(["micromamba", "create", "-qy", "-c", "conda-forge", "-p", folder, *packages], check=True)


def install_runtimes(home):
    """Put conda-forge's builds where the managers' own downloads would be."""
    conda_install(python := home / PYTHON.format("3.14.0"), "python=3.14.0")
    assert (python / "bin/python3.14").exists()
    conda_install(home / ".local/share/mise/installs/node/26", "nodejs=26")
    conda_install(java := home / ".sdkman/candidates/java/21", "openjdk=21", "maven", "gradle")
    (java.parent / "current").symlink_to("21")
    conda_install(tools := home / "download", "mise", "go-nocgo")
    (home / ".local/bin").mkdir()
    shutil.copy(tools / "bin/mise", home / ".local/bin")
    shutil.copytree(tools / "go", home / "sdk/go")
    shutil.rmtree(tools)

    npm = ["npm", "install", "--global", "--prefix", home / ".npm-global", "--silent", "pnpm", "prettier"]
    subprocess.run(npm, check=True)
    pip = [sys.executable, "-m", "pip", "install", "-q", "--target", tools, "uv"]
    subprocess.run(pip, env=os.environ | mirror_variables(conda=False), check=True)
    shutil.copy(tools / "bin/uv", home / ".local/bin")


@pytest.fixture(scope="module")
def login():
    """Return the variables of a login shell whose home has the toolchains."""
    with (
        tempfile.TemporaryDirectory(prefix="ft-", dir=OUTSIDE_TMP) as name,
        http.server.ThreadingHTTPServer(("127.0.0.1", 0), Registry) as registry,
    ):
        home = Path(name).resolve()
        install_runtimes(home)
        address = f"//127.0.0.1:{registry.server_port}/"
        for file, text in (FILES | {".npmrc": f"@shop:registry=http:{address}\n{address}:_authToken={TOKEN}"}).items():
            (home / file).parent.mkdir(parents=True, exist_ok=True)
            (home / file).write_text(f"{text}\n")
        (home / ".profile").symlink_to("dotfiles/profile")

        env = {name: value for name, value in os.environ.items() if name.startswith(KEPT_VARIABLES)}
        env |= {"HOME": str(home), "PATH": "/usr/bin:/bin", **mirror_variables(conda=False)}
        env["MAVEN_OPTS"] = env["GRADLE_OPTS"] = f"-Duser.home={home}"  # Java asks the account, not HOME
        script = ". ~/.profile; mise reshim >&2; uv tool install -q --managed-python pipx; env -0"
        output = subprocess.check_output(["bash", "-ec", script], env=env, cwd=home, text=True)

        threading.Thread(target=registry.serve_forever, daemon=True).start()
        yield dict(each.split("=", 1) for each in output.split("\0") if each)
        registry.shutdown()


@pytest.fixture
def passes(login, monkeypatch):
    """Return a function that asserts that a run passes with a check, in a project that `base` creates."""
    for name in os.environ.keys() - login.keys():
        monkeypatch.delenv(name)
    for name, value in login.items():
        monkeypatch.setenv(name, value)

    def run(base, check):
        folder = Path(tempfile.mkdtemp(dir=login["HOME"]))
        night = Night(folder, monkeypatch, [("touch work", DONE)], base=base, check=check, base_check=False)
        assert night.finish().tasks[0].state == "passed", night.store.task(1).output

    return run


@pytest.mark.parametrize(
    ("base", "check"),
    [
        pytest.param(
            """printf '[project]\\nname = "a"\\nversion = "1"\\ndependencies = ["six"]' > pyproject.toml""",
            "uv run --managed-python python -c 'import six, ssl' && pipx --version",
            id="uv",
        ),
        pytest.param(
            """printf '[tools]\\nnode = "26"\\n[env]\\nA = "b"' > mise.toml""",
            "mise install && mise exec -- printenv A && node -p process.execPath | grep mise/installs",
            id="mise",
        ),
        pytest.param(
            """echo '{"dependencies": {"@shop/pad": "1"}}' > package.json; echo node_modules >> .gitignore""",
            """npm install --no-audit && rm -r node_modules package-lock.json && pnpm install &&
            node -p 'require("@shop/pad")' && prettier package.json""",
            id="private-registry",
        ),
        pytest.param(
            "echo 'module a' > go.mod; printf 'package a\\nimport _ \"errors\"' > a.go",
            "go build",
            id="go",
        ),
        pytest.param(
            """echo '<project><modelVersion>4.0.0</modelVersion><groupId>a</groupId><artifactId>a</artifactId>
            <version>1</version></project>' > pom.xml""",
            "mvn -B validate",
            id="maven",
        ),
        pytest.param(
            """mkdir -p src/main/java; echo 'class A {}' > src/main/java/A.java; touch settings.gradle
            printf 'plugins { id "java" }\\nassert greeting == "hello"' > build.gradle""",
            "gradle jar",
            id="gradle",
        ),
        pytest.param(":", "env -u GREETING bash -lc 'test $GREETING = hello'", id="login-shell"),
    ],
)
def test_a_project_needs_no_option(passes, base, check):
    passes(base, check)


def test_a_scratch_repository_needs_no_key(passes, login):
    signing = Path(login["HOME"], ".gitconfig.local")
    check = "cd $(mktemp -d) && git init -q && git commit --allow-empty -m a && git tag -a v1 -m a"
    try:
        settings = "[commit]\\ngpgSign\\n[tag]\\ngpgSign\\n[gpg]\\nprogram = false"
        passes(f"git config commit.gpgSign false; printf '{settings}' > {signing}", check)
    finally:
        signing.unlink(missing_ok=True)


def test_the_rest_of_the_home_folder_is_closed_and_the_toolchains_are_read_only(passes):
    refused = [
        *(f"cat ~/{file}" for file, text in FILES.items() if text == "private"),
        *(f": >> ~/{file}" for file in (".gradle/gradle.properties", ".npmrc", ".local/bin/uv", "sdk/go/new", "new")),
        f"rm ~/{PYTHON.format('3.14.0')}/bin/python3.14",
        "rm $UV_PYTHON_INSTALL_DIR/cpython-3.14.0*/bin/python3.14",
    ]
    passes(":", " && ".join(f"({command} || true) 2>&1 | grep 'Permission denied'" for command in refused))
