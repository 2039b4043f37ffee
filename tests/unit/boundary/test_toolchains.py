"""What the boundary opens in made-up home folders. `tests/release/integration/test_toolchains.py` has real tools."""

import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from fleettrio.boundary import survey, toolchains
from fleettrio.boundary.caches import tool_variables, writable_caches
from fleettrio.boundary.places import is_below, real
from fleettrio.boundary.toolchains import credential_files, readable_toolchains

OWN = ".cache/fleettrio/toolchains"
PYTHON = "cpython-3.15.1-linux-x86_64-gnu"


class Home:
    """In `files`, a text that starts with `->` is a symlink, and one that starts with `#!` is executable."""

    def __init__(self, folder):
        self.folder = folder.resolve() / "home"
        self.env = {"HOME": str(self.folder), "PATH": "/usr/bin"}
        (self.folder / ".cache").mkdir(parents=True)

    def add(self, files=(), **env):
        self.env |= {name: value.replace("~", str(self.folder)) for name, value in env.items()}
        for name, text in dict(files).items():
            (path := self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            if text.startswith("->"):
                path.symlink_to(text[2:].replace("~", str(self.folder)))
            else:
                path.write_text(text.replace("HOMEDIR", str(self.folder)))
                path.chmod(0o755 if text.startswith("#!") else 0o644)

    def readable(self, names):
        """Return those of the files that a rule opens, after creating the missing ones."""
        self.add({name: "" for name in names if not os.path.lexists(self.folder / name)})
        rules = readable_toolchains(self.env, [str(self.folder)], [str(self.folder / ".cache")])
        return [name for name in names if is_below(os.path.realpath(self.folder / name), rules)]

    def credentials(self):
        files = map(Path, credential_files(self.env))
        return {str(file.relative_to(self.folder)) for file in files if file.is_relative_to(self.folder)}

    def git(self, script):
        env = self.env | {"PATH": os.environ["PATH"]} | tool_variables(self.env)
        script = f"git init -q scratch; cd scratch; git config user.name A; git config user.email a@b.test; {script}"
        return subprocess.run(["sh", "-ec", script], env=env, cwd=self.folder, capture_output=True, text=True)


@pytest.fixture
def home(tmp_path):
    return Home(tmp_path)


def case(name, opened, closed, files=(), **env):
    return pytest.param(opened.split(), closed.split(), files, env, id=name)


@pytest.mark.parametrize(
    ("opened", "closed", "files", "env"),
    [
        case(
            "version managers",
            ".pyenv/versions/3/lib/os.py .nvm/nvm.sh .local/share/mise/installs/a/1/b .rustup/settings.toml rb/shims/a",
            ".local/share/other/a .config/mise/age.txt .local/state/a",
            RBENV_ROOT="~/rb",
        ),
        case(
            "installations that a file identifies",
            "opt/go/pkg/tool/vet opt/go/src/go.mod jdk/lib/modules jdk/conf/a forge/conda-meta/a forge/envs/b/c",
            "opt/notes",
            {"opt/go/bin/go": "#!", "forge/condabin/conda": "#!"},
            PATH="~/opt/go/bin:~/forge/condabin",
            JAVA_HOME="~/jdk",
        ),
        case(
            "the parts of another installation",
            "opt/a/bin/a opt/a/lib/a.so opt/a/share/a zig/zig zig/lib/std.zig",
            "opt/a/data/db opt/a/token zig/notes",
            {"zig/zig": "#!"},
            PATH="~/opt/a/bin:~/zig",
        ),
        case(
            "a program's own folder",
            ".cargo/bin/cargo .cargo/config.toml .fly/bin/fly go/bin/a",
            ".cargo/credentials.toml .fly/config.yml go/src/other/.env",
            {".cargo/credentials.toml": '[registry]\ntoken = "made-up"'},
            PATH="~/.fly/bin:~/go/bin",
            CARGO_HOME="~/.cargo",
            GOPATH="~/go",
        ),
        case(
            "shared folders",
            "bin/a .local/bin/a .local/lib/python3.15/site-packages/a.py tool",
            "notes share/a .local/share/a .local/a .config/a",
            {"tool": "#!", ".terminfo": "->~", ".config/ruff": "->~/.config"},
            PATH="~:~/.local:~/.local/bin:~/.config",
            NVM_DIR="~/.local",
            TOOL_HOME="~",
            SSL_CERT_DIR="~/.local/share",
            PYENV_ROOT="~/..",
        ),
        case(
            "other projects",
            "work/a/x work/b/bin/y work/c/node_modules/z/z.js work/d/run work/e/.venv/lib/a.py",
            "work/a/.env work/b/.env work/b/lib/b.rb work/c/.env work/d/.env work/d/a.py work/e/.env work/f/src/a.py",
            {
                "work/a/x": "#!",
                "bin/x": "->~/work/a/x",
                "work/c/node_modules/.bin/z": "->../z/z.js",
                "work/d/run": "#!",
                "work/d/.env": "#!",
                "work/e/.venv/pyvenv.cfg": "",
                "work/bin/a": "#!",
                "work/lib/a": "",
            },
            PATH="~/work/b/bin:~/work/c/node_modules/.bin:~/work/d:~/work/bin",
            PROJECT_ROOT="~/work",
            APP_HOME="~/work/b",
            VIRTUAL_ENV="~/work/e/.venv",
            PYTHONPATH="~/work/f/src:~/work",
        ),
        case(
            "interpreters and wrapped programs",
            "venv/lib/a.py python/lib/os.py opt/b/lib/b.jar .local/c/1.2/data opt/d.jar",
            "venv/notes work/.env",
            {
                "bin/a": "#!HOMEDIR/venv/bin/python\n",
                "venv/bin/python": "->~/python/bin/python",
                "venv/pyvenv.cfg": "home = HOMEDIR/python/bin\n",
                "python/bin/python": "#!",
                "bin/b": '#!/bin/sh\n. ~/work/.env\nexec "$HOME/opt/b/bin/b" "$@"',
                "opt/b/bin/b": "#!",
                "bin/d": "#!/bin/sh\nexec java -jar ~/opt/d.jar",
                "bin/c": "->~/.local/c/1.2/c",
                ".local/c/1.2/c": "#!",
            },
        ),
        case(
            "linked dotfiles",
            ".bashrc .npmrc .editorconfig .config/ruff/ruff.toml",
            "private/notes private/.git/config",
            {
                **{f"private/{name}": "" for name in ("bashrc", "npmrc", "editorconfig", "ruff.toml")},
                **{f".{name}": f"->private/{name}" for name in ("bashrc", "npmrc", "editorconfig")},
                ".config/ruff/ruff.toml": "->~/private/ruff.toml",
            },
        ),
        case(
            "sourced files",
            ".aliases .exports .sh/a.sh dot/deep dot/key-bindings.zsh z/.zshrc .cargo/env later/bin/a",
            ".secrets .api_keys work/.env .sh/notes commented .ssh/agent dot/folder/a",
            {
                ".profile": """export DOT="${DOTFILES:-$HOME/dot}" PATH="$HOME/later/bin:$PATH"
                    # . ~/commented
                    for file in ~/.{aliases,exports} "$HOME"/.sh/*.sh; do . "$file"; done
                    [ -f ~/.secrets ] && source ~/.secrets; . ~/.api_keys; . ~/work/.env; . ~/.ssh/agent
                    . ~/.profile; . "$HOME/.cargo/env"; . $DOT/folder; . $UNSET/commented""",
                ".sh/a.sh": '\\. "$DOT/deep"',
                ".zshenv": "ZDOTDIR=~/z",
                "z/.zshrc": "source ${DOT}/key-bindings.zsh",
            },
        ),
        case(
            "git's settings",
            ".gitconfig git/work git/deep ignored hooks/pre-commit dot/hook template/info/exclude .config/git/ignore",
            ".config/git/credentials git/other dot/other key",
            {
                ".gitconfig": '[includeIf "gitdir:~/a]/"]\n\tpath = git/work\n[user]\nsigningKey = ~/key',
                "git/work": '[include] path = "deep" # why\n[Core]\nexcludesFile = ~/ignored\nhooksPath = ~/hooks',
                "git/deep": "[init]\ntemplateDir = HOMEDIR/template\n[include]\npath = work",
                "hooks/pre-push": "->~/dot/hook",
            },
        ),
        case(
            "certificates",
            "certs/a.pem certs/b.pem",
            "certs/client.key",
            {".npmrc": "cafile=~/certs/b.pem\nkeyfile=~/certs/client.key"},
            SSL_CERT_FILE="~/certs/a.pem",
            CURL_CA_BUNDLE="~/certs",
        ),
        case(
            "what an agent can make",
            "",
            "work/bin/a work/lib/a work/tool work/a work/b work/c",
            {
                "work/tool": "#!",
                ".cache/bin/link": "->~/work/tool",
                ".cache/bin/script": "#!HOMEDIR/work/tool",
                "bin/script": "->~/.cache/bin/script",
                ".cache/linked": "->~/work",
                ".bashrc": ". ~/.cache/init.sh; . ~/.cache/linked/a; . ~/.claude/init.sh",
                ".cache/init.sh": ". ~/work/b",
                ".claude/init.sh": ". ~/work/b",
                ".gitconfig": "[include]\npath = .cache/git",
                ".cache/git": "[core]\nexcludesFile = ~/work/c",
            },
            PATH="~/.cache/bin:~/.cache/linked/bin",
            NVM_DIR="~/.cache/linked",
        ),
        case(
            "loops",
            "bin/c",
            "notes",
            {"bin/a": "->b", "bin/b": "->a", "bin/c": "#!HOMEDIR/bin/c", ".zshrc": "A=$A; . $A"},
        ),
    ],
)
def test_a_toolchain_is_open_and_its_neighbours_are_closed(home, opened, closed, files, env):
    home.add(files, **env)
    assert home.readable([*opened, *closed]) == opened


@pytest.mark.parametrize(
    ("name", "text", "is_open"),
    [
        (".npmrc", "", True),
        (".netrc", "", True),
        (".bashrc", "", True),
        (".gitconfig", "", True),
        (".gradle/init.d/a.gradle", "", True),
        (".pypirc", "", False),
        (".env", "", False),
        (".cargo/credentials.toml", "[registries.shop]", True),
        (".cargo/credentials.toml", "[registry]", False),
        (".pgpass", "localhost:5432:*:me:a", False),  # that may be a tunnel to production
    ],
)
def test_a_file_with_credentials_is_listed_if_it_is_readable(home, name, text, is_open):
    home.add({name: text})
    expected = [name] if is_open else []
    assert (home.readable([name]), [*home.credentials()]) == (expected, expected)


@pytest.mark.parametrize(
    ("change", "opened"),
    [
        ("echo '. ~/b' > .bashrc", ["b"]),
        ("touch sh/new.sh", ["a", "sh/new.sh"]),
        ("chmod +x tools/c", ["a", "tools/c"]),
        ("mkdir opt/conda-meta", ["a", "opt/d"]),
    ],
)
def test_a_search_is_repeated_only_after_a_change(home, monkeypatch, change, opened):
    version = survey._version  # other tests change the folders above this home, which is a reason to search too
    monkeypatch.setattr(survey, "_version", lambda path: version(path) if path.startswith(str(home.folder)) else None)
    files = {".bashrc": ". ~/a", ".profile": "for f in ~/sh/*; do . $f; done", "sh/old.sh": "", "opt/bin/e": ""}
    names = ["a", "b", "tools/c", "opt/d"]
    home.add(files | dict.fromkeys(names, ""), PATH="~/tools:~/opt/bin")
    time.sleep(0.03)  # a search does not trust timestamps of its own moment
    assert home.readable(names) == ["a"]
    with monkeypatch.context() as patch:
        patch.delattr(toolchains, "open_programs")
        assert home.readable(names) == ["a"]

    subprocess.run(["sh", "-c", change], cwd=home.folder, check=True)
    assert home.readable([*names, *(set(opened) - set(names))]) == opened


@pytest.mark.parametrize(("text", "is_listed"), [("<!-- <server> -->", False), ("<!-- a --><server><!-- b -->", True)])
def test_the_examples_in_mavens_installation_are_no_credentials(home, text, is_listed):
    home.add({"maven/conf/settings.xml": text}, MAVEN_HOME="~/maven")
    assert bool(home.credentials()) == is_listed


def test_caches_are_writable_and_installed_toolchains_and_settings_are_not(home):
    caches = [".gradle/caches/a", ".m2/repository/a", "pnpm/store/a", "go/pkg/mod/a", f"{OWN}/uv/a"]
    kept = [".gradle/gradle.properties", ".gradle/init.d/a", ".rustup/toolchains/a", "pnpm/pnpm", "pythons/a"]
    kept += [".local/share/uv/python/a", ".local/share/pnpm/global/a", ".local/share/hatch/pythons/a"]
    home.add(dict.fromkeys((*caches, *kept), ""), PNPM_HOME="~/pnpm", UV_PYTHON_INSTALL_DIR="~/pythons")
    writable = real(writable_caches(home.env))
    assert [name for name in (*caches, *kept) if is_below(f"{home.folder}/{name}", writable)] == caches


def test_the_cache_of_toolchains_follows_the_installed_ones_and_keeps_its_own(home):
    installed = [f".local/share/uv/python/{PYTHON}/bin/python", ".rustup/toolchains/stable/bin/rustc"]
    home.add(dict.fromkeys((*installed, f"{OWN}/uv/new/bin/python", f"{OWN}/rustup/toolchains/new/rustc"), ""))
    variables = tool_variables(home.env)
    pythons, toolchains = Path(variables["UV_PYTHON_INSTALL_DIR"]), Path(variables["RUSTUP_HOME"], "toolchains")
    linked = [pythons / PYTHON / "bin/python", toolchains / "stable/bin/rustc"]
    assert [path.resolve() for path in linked] == [home.folder / name for name in installed]

    for name in installed:
        shutil.rmtree((home.folder / name).parents[1])
    tool_variables(home.env)
    assert (os.listdir(pythons), os.listdir(toolchains)) == (["new"], ["new"])


@pytest.mark.parametrize(
    "link", [".cache/fleettrio", f"{OWN}/rustup", f"{OWN}/rustup/toolchains", f"{OWN}/uv/{PYTHON}"]
)
def test_a_symlink_in_that_cache_changes_nothing_outside(home, link):
    installed = [f".local/share/uv/python/{PYTHON}/bin/python", ".rustup/toolchains/stable/a", ".rustup/settings.toml"]
    home.add({**dict.fromkeys(installed, ""), "Documents/bin": "->missing", link: "->~/Documents"})
    tool_variables(home.env)
    assert os.listdir(home.folder / "Documents") == ["bin"]


def test_pyenv_neither_waits_for_its_shims_nor_fails_an_installation(home):
    home.add({".pyenv/version": ""})
    variables = tool_variables(home.env)
    script = "source $PYENV_HOOK_PATH/exec/*.bash; exec bash -c pyenv-rehash"  # as a shim and pip's wrapper do
    done = subprocess.run(["bash", "-c", script, "pyenv-exec", "pip", "install", "six"], env=home.env | variables)
    assert (done.returncode, int(variables["PYENV_REHASH_TIMEOUT"]) < 0) == (0, True)


@pytest.mark.parametrize("env", [{}, {"GIT_CONFIG_PARAMETERS": "'a.b=made-up'"}])
def test_commits_and_tags_are_unsigned_if_the_user_signs(home, env):
    signing = "[commit]\ngpgSign\n[tag]\ngpgsign = yes\n[gpg]\nprogram = false"
    home.add({".gitconfig": "[include]\npath = signing", "signing": signing}, **env)
    done = home.git("git commit -q --allow-empty -m a; git tag -a v1 -m a; git config --default= a.b")
    assert (done.returncode, done.stdout.strip()) == (0, "made-up" if env else ""), done.stderr
    assert "made-up" not in str(tool_variables(home.env))


def test_a_project_signs_with_its_own_key_if_the_user_does_not(home):
    home.add({".gitconfig": "[commit]\ngpgSign = false\n# gpgSign = true"})
    assert home.git("git config commit.gpgSign true; git config commit.gpgSign").stdout == "true\n"
