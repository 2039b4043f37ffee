"""The folders in which package managers may write, and the variables that send programs there."""

import os
import shutil
from collections.abc import Mapping

from fleettrio.boundary.places import create, located, moved_and_usual

_CACHES = {
    "sh": """$XDG_CACHE_HOME/ $TMPDIR/ $UV_CACHE_DIR/ $UV_PYTHON_INSTALL_DIR/ $PIP_CACHE_DIR/ $POETRY_CACHE_DIR/
        $PRE_COMMIT_HOME/ $npm_config_cache/ $NPM_CONFIG_CACHE/ $PNPM_HOME/ $YARN_CACHE_FOLDER/ $DENO_DIR/
        $PLAYWRIGHT_BROWSERS_PATH/ $CARGO_TARGET_DIR/ $GOCACHE/ $GOMODCACHE/ $CCACHE_DIR/ $NUGET_PACKAGES/""",
    "uv": "$XDG_DATA_HOME/uv/python/ $UV_TOOL_DIR/.lock $UV_TOOL_DIR/.gitignore",
    "hatch": "$XDG_DATA_HOME/hatch/",
    "pipenv": "$XDG_DATA_HOME/virtualenvs/",
    "node": "$HOME/.npm/ $XDG_DATA_HOME/pnpm/ $XDG_STATE_HOME/pnpm/",
    "yarn": "$HOME/.yarn/berry/",
    "bun": "$BUN_INSTALL/install/cache/",
    "cargo": """$CARGO_HOME/registry/ $CARGO_HOME/git/ $CARGO_HOME/.package-cache $CARGO_HOME/.package-cache-mutate
        $CARGO_HOME/.global-cache""",
    "rustup": "$RUSTUP_HOME/",
    "go": "$GOPATH/pkg/",
    "java": "$HOME/.m2/repository/ $HOME/.m2/wrapper/ $GRADLE_USER_HOME/",
    "dotnet": "$HOME/.nuget/packages/",
    "docker": "$DOCKER_CONFIG/buildx/",
    "just": "$XDG_RUNTIME_DIR/just/",
}
"""The writable paths, by the program for which they are created if they are missing. A folder ends with a slash."""


def writable_caches(env: Mapping[str, str]) -> list[str]:
    """Return the caches, and create those that an installed program will need."""
    for program, templates in _CACHES.items():
        missing = [path for path in located(templates, env) if not os.path.lexists(path)]
        if missing and shutil.which(program, path=env.get("PATH")):
            create(missing)
    return moved_and_usual(" ".join(_CACHES.values()), env)


def tool_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables with which tools work inside. These keep Chromium and nyc out of the home folder."""
    cache = located("$XDG_CACHE_HOME", env)[0]
    added = {"CHROME_CONFIG_HOME": f"{cache}/fleettrio/chrome", "SPAWN_WRAP_SHIM_ROOT": cache}
    return {name: value for name, value in added.items() if not env.get(name)}
