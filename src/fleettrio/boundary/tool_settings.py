"""Open the settings of package managers, linters and other tools.

Tools search a checkout's ancestors, among them the home folder, and many fail on a file that exists and is unreadable.
"""

import os
import re
from collections.abc import Mapping

from fleettrio.boundary.places import located, moved_and_usual
from fleettrio.boundary.survey import Survey

_IN_HOME = """.editorconfig .gitignore .gitattributes .ignore .rgignore .fdignore .inputrc .terminfo .tmux.conf
    .tool-versions .asdfrc .python-version .python-versions .nvmrc .node-version .ruby-version .java-version .go-version
    .sdkmanrc pyproject.toml setup.cfg tox.ini pytest.ini .pytest.ini mypy.ini .mypy.ini ruff.toml .ruff.toml .flake8
    .isort.cfg .pylintrc .pydistutils.cfg .coveragerc pyrightconfig.json
    package.json package-lock.json yarn.lock pnpm-lock.yaml pnpm-workspace.yaml tsconfig.json jsconfig.json biome.json
    .browserslistrc .babelrc .eslintrc .eslintrc.js .eslintrc.cjs .eslintrc.json .eslintrc.yml eslint.config.js
    eslint.config.mjs .prettierrc .prettierrc.json .prettierrc.yaml .prettierrc.yml .prettierrc.js .prettierignore
    .markdownlint.json .markdownlintrc .stylelintrc .mocharc.json
    Cargo.toml rust-toolchain rust-toolchain.toml rustfmt.toml .rustfmt.toml clippy.toml .clippy.toml
    go.mod go.work .golangci.yml .golangci.yaml .m2/toolchains.xml .m2/extensions.xml .conda/environments.txt
    .clang-format .clang-tidy .shellcheckrc .yamllint .rubocop.yml .rspec .psqlrc .sqliterc
    .fonts .oh-my-zsh/lib .oh-my-zsh/plugins .oh-my-zsh/themes .oh-my-zsh/tools .oh-my-zsh/custom/plugins
    .oh-my-zsh/custom/themes"""
_IN_CONFIG = """ruff black flake8 pycodestyle pylintrc mypy yamllint rustfmt shellcheckrc uv/.python-version ccache
    matplotlib fontconfig tmux/tmux.conf fish/functions go/telemetry/mode mise/mise.lock mise/tasks"""
_NAMED = """$SSL_CERT_FILE $CURL_CA_BUNDLE $REQUESTS_CA_BUNDLE $NODE_EXTRA_CA_CERTS $PIP_CERT $GIT_SSL_CAINFO
    $AWS_CA_BUNDLE $CARGO_HTTP_CAINFO $NIX_SSL_CERT_FILE $DENO_CERT $CONDA_SSL_VERIFY $npm_config_cafile
    $NPM_CONFIG_CAFILE $HTTPLIB2_CA_CERTS $GRPC_DEFAULT_SSL_ROOTS_FILE_PATH $PGSSLROOTCERT $HOME/.postgresql/root.crt
    $PIP_CONSTRAINT $UV_CONSTRAINT $PSQLRC $RIPGREP_CONFIG_PATH $ASDF_CONFIG_FILE $INPUTRC"""
_FOLDERS = "$SSL_CERT_DIR $XDG_DATA_HOME/fonts"

_WITH_CREDENTIALS = """$HOME/.netrc $NETRC $HOME/.curlrc $HOME/.wgetrc
    $XDG_CONFIG_HOME/pip/pip.conf $HOME/.pip/pip.conf $PIP_CONFIG_FILE $XDG_CONFIG_HOME/uv/uv.toml $HOME/uv.toml
    $UV_CONFIG_FILE $XDG_DATA_HOME/uv/credentials/credentials.toml $XDG_CONFIG_HOME/pypoetry/config.toml
    $XDG_CONFIG_HOME/pypoetry/auth.toml $XDG_CONFIG_HOME/pdm/config.toml $XDG_CONFIG_HOME/hatch/config.toml
    $HOME/.condarc $HOME/.conda/.condarc $XDG_CONFIG_HOME/conda/.condarc $XDG_CONFIG_HOME/conda/condarc $CONDARC
    $HOME/.mambarc $HOME/.pixi/config.toml
    $HOME/.npmrc $NPM_CONFIG_USERCONFIG $npm_config_userconfig $NPM_CONFIG_GLOBALCONFIG $HOME/.yarnrc $HOME/.yarnrc.yml
    $XDG_CONFIG_HOME/pnpm/rc $XDG_CONFIG_HOME/pnpm/config.yaml $XDG_CONFIG_HOME/pnpm/auth.ini $HOME/.bunfig.toml
    $XDG_CONFIG_HOME/mise/config.toml $XDG_CONFIG_HOME/mise/config.local.toml $XDG_CONFIG_HOME/mise/settings.toml
    $XDG_CONFIG_HOME/mise.toml $MISE_CONFIG_DIR/config.toml $MISE_GLOBAL_CONFIG_FILE $HOME/mise.toml $HOME/.mise.toml
    $CARGO_HOME/config.toml $CARGO_HOME/config $XDG_CONFIG_HOME/go/env $GOENV
    $HOME/.m2/settings.xml $HOME/.m2/settings-security.xml $HOME/.mavenrc
    $GRADLE_USER_HOME/gradle.properties $GRADLE_USER_HOME/init.gradle $GRADLE_USER_HOME/init.gradle.kts
    $HOME/.gemrc $HOME/.bundle/config $HOME/.nuget/NuGet/NuGet.Config"""
"""Package managers need them to download, also from a private registry."""
_FOLDERS_WITH_CREDENTIALS = "$GRADLE_USER_HOME/init.d $XDG_CONFIG_HOME/mise/conf.d"
_CARGO_TOKENS = "$CARGO_HOME/credentials.toml $CARGO_HOME/credentials"
_MAVEN_INSTALLATION = "$MAVEN_HOME/conf/settings.xml $M2_HOME/conf/settings.xml"
_IN_OPEN_FOLDERS = """$XDG_CACHE_HOME/huggingface/token $XDG_CACHE_HOME/huggingface/stored_tokens
    $GRADLE_HOME/gradle.properties $CONDA_PREFIX/.condarc $_CONDA_ROOT/.condarc
    $VIRTUAL_ENV/pip.conf $NVM_BIN/../etc/npmrc"""
"""These may hold credentials too, and are readable with the cache or the installation around them."""

_CERTIFICATES = re.compile(r"""(?im)^\s*(?:ca-?file\w*|cainfo|cacert|cert|ssl_verify)\s*[=:]\s*["']?([~/][^"'\n]*)""")


def open_settings(survey: Survey) -> None:
    """Open those that hold no credentials."""
    for name in _IN_HOME.split():
        survey.open(f"{survey.home}/{name}")
    for folder in dict.fromkeys(moved_and_usual("$XDG_CONFIG_HOME", survey.env)):
        for name in _IN_CONFIG.split():
            _open_with_links(survey, f"{folder}/{name}")
    for path in located(_NAMED, survey.env):
        survey.open_file(path)
    for path in located(_FOLDERS, survey.env):
        survey.open(path)


def open_credentials(survey: Survey) -> list[str]:
    """Open the files that may hold a credential and that ordinary work needs, and return them."""
    env = survey.env
    paths = moved_and_usual(_WITH_CREDENTIALS, env)
    paths += (entry.path for folder in located(_FOLDERS_WITH_CREDENTIALS, env) for entry in survey.entries(folder))
    paths += (path for path in located(_CARGO_TOKENS, env) if survey.parse(path, _has_private_registry))
    paths += (path for path in located(_MAVEN_INSTALLATION, env) if survey.parse(path, _has_own_servers))
    files = [file for path in dict.fromkeys(paths) if (file := survey.open_file(path))]

    for file in files:
        for path in survey.parse(file, _CERTIFICATES.findall):
            survey.open_file(survey.expand_home(path.strip()))
    return files


def credentials_in_open_folders(env: Mapping[str, str]) -> list[str]:
    return [*filter(os.path.isfile, dict.fromkeys(moved_and_usual(_IN_OPEN_FOLDERS, env)))]


def _open_with_links(survey: Survey, path: str) -> None:
    """A manager of dotfiles may link each file of a folder."""
    for entry in survey.entries(survey.open(path)):
        if entry.is_symlink():
            survey.open_file(entry.path)


def _has_private_registry(cargo_tokens: str) -> bool:
    """The token of the public registry serves only to publish."""
    return "[registries." in cargo_tokens


def _has_own_servers(maven_settings: str) -> bool:
    """As it is shipped, this file has only examples of passwords, in comments."""
    return re.search(r"<(?:server|proxy)>", re.sub(r"(?s)<!--.*?-->", "", maven_settings)) is not None
