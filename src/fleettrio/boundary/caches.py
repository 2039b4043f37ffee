"""The folders in which package managers may write, and the variables that send programs there."""

import os
import shutil
from collections.abc import Mapping

from fleettrio.boundary.git_settings import unsigned_variables
from fleettrio.boundary.new_toolchains import installer_variables
from fleettrio.boundary.places import create, located, moved_and_usual

_CACHES = {
    "sh": """$XDG_CACHE_HOME/ $TMPDIR/ $UV_CACHE_DIR/ $PIP_CACHE_DIR/ $POETRY_CACHE_DIR/ $PRE_COMMIT_HOME/
        $npm_config_cache/ $NPM_CONFIG_CACHE/ $COREPACK_HOME/ $YARN_CACHE_FOLDER/ $DENO_DIR/ $MISE_CACHE_DIR/
        $PLAYWRIGHT_BROWSERS_PATH/ $CARGO_TARGET_DIR/ $GOCACHE/ $GOMODCACHE/ $CCACHE_DIR/ $NUGET_PACKAGES/""",
    "uv": "$UV_TOOL_DIR/.lock $UV_TOOL_DIR/.gitignore",
    "pipx": "$XDG_STATE_HOME/pipx/log/ $PIPX_HOME/logs/ $PIPX_HOME/.cache/",
    "hatch": "$XDG_DATA_HOME/hatch/env/",
    "conda": "$HOME/.conda/envs/.conda_envs_dir_test",  # it tries this file before it reads its variables
    "pipenv": "$XDG_DATA_HOME/virtualenvs/",
    "node": """$HOME/.npm/ $XDG_STATE_HOME/pnpm/
        $PNPM_HOME/store/ $PNPM_HOME/.tools/ $PNPM_HOME/package-manager-store/ $PNPM_HOME/package-manager-envs/
        $XDG_DATA_HOME/pnpm/store/ $XDG_DATA_HOME/pnpm/.tools/ $XDG_DATA_HOME/pnpm/package-manager-store/
        $XDG_DATA_HOME/pnpm/package-manager-envs/""",
    "yarn": "$HOME/.yarn/berry/",
    "bun": "$BUN_INSTALL/install/cache/",
    "cargo": """$CARGO_HOME/registry/ $CARGO_HOME/git/ $CARGO_HOME/.package-cache $CARGO_HOME/.package-cache-mutate
        $CARGO_HOME/.global-cache""",
    "go": "$GOPATH/pkg/",
    "java": """$HOME/.m2/repository/ $HOME/.m2/wrapper/ $GRADLE_USER_HOME/caches/ $GRADLE_USER_HOME/wrapper/
        $GRADLE_USER_HOME/daemon/ $GRADLE_USER_HOME/native/ $GRADLE_USER_HOME/jdks/ $GRADLE_USER_HOME/workers/
        $GRADLE_USER_HOME/notifications/ $GRADLE_USER_HOME/kotlin-profile/ $GRADLE_USER_HOME/.tmp/""",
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
    return [*dict.fromkeys(moved_and_usual(" ".join(_CACHES.values()), env))]


def tool_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Return the variables with which tools work inside. Call it after `writable_caches`."""
    cache = located("$XDG_CACHE_HOME", env)[0]
    defaults = {"CHROME_CONFIG_HOME": f"{cache}/fleettrio/chrome", "SPAWN_WRAP_SHIM_ROOT": cache}  # Chromium and nyc
    variables = {name: value for name, value in defaults.items() if not env.get(name)}
    return variables | installer_variables(env) | unsigned_variables(env)
