"""Open the programs on the PATH, and the installations that they belong to.

Another project can be on the PATH too, so an installation is open as a whole only if its place or a file identifies it.
"""

import os
import re
from collections.abc import Iterable

from fleettrio.boundary.places import located, moved_and_usual
from fleettrio.boundary.survey import Survey

_MANAGERS = """$XDG_DATA_HOME/uv/python $UV_PYTHON_INSTALL_DIR $UV_TOOL_DIR $PYENV_ROOT $HOME/.pyenv
    $PIPX_HOME/venvs $PIPX_HOME/shared $XDG_DATA_HOME/pipx/venvs $XDG_DATA_HOME/pipx/shared
    $HOME/.local/pipx/venvs $HOME/.local/pipx/shared $POETRY_HOME/venv $XDG_DATA_HOME/pypoetry/venv
    $XDG_DATA_HOME/pypoetry/python $XDG_DATA_HOME/hatch/pythons $XDG_DATA_HOME/pdm/venv $XDG_DATA_HOME/pdm/python
    $HOME/.conda/envs $MAMBA_ROOT_PREFIX/envs $PIXI_HOME/envs $HOME/.pixi/envs
    $NVM_DIR $HOME/.nvm $XDG_CONFIG_HOME/nvm $FNM_DIR $XDG_DATA_HOME/fnm $HOME/.fnm $VOLTA_HOME $HOME/.volta
    $HOME/.nodenv $PNPM_HOME $XDG_DATA_HOME/pnpm $BUN_INSTALL/install/global $XDG_CONFIG_HOME/yarn/global
    $HOME/.yarn/releases $HOME/node_modules $HOME/.node_modules
    $MISE_DATA_DIR $XDG_DATA_HOME/mise $MISE_INSTALLS_DIR $ASDF_DIR $ASDF_DATA_DIR $HOME/.asdf
    $RUSTUP_HOME $HOME/.goenv $SDKMAN_DIR $HOME/.sdkman $HOME/.jenv $HOME/.jdks
    $RBENV_ROOT $HOME/.rbenv $HOME/.rubies $HOME/.rvm $HOME/.gem/ruby $XDG_DATA_HOME/gem/ruby
    $HOME/.ghcup $HOME/.opam $HOME/.elan $HOME/.juliaup $HOME/.julia/juliaup $HOME/.tfenv $HOME/.linuxbrew
    $DOTNET_ROOT $HOME/.dotnet/sdk $HOME/.dotnet/shared $HOME/.dotnet/host $HOME/.dotnet/packs $HOME/.dotnet/tools
    $ANDROID_HOME $ANDROID_SDK_ROOT $VCPKG_ROOT $EMSDK"""
"""These folders have only installed programs. A version manager's shims and functions reach any part of its folder."""
_VERSIONS = """$RUSTUP_HOME/toolchains $PYENV_ROOT/versions $HOME/.pyenv/versions $HOME/.jenv/versions
    $HOME/.sdkman/candidates/java $HOME/sdk"""
"""Each entry is an installation, or a symlink to one."""
_USUAL_PATH = "$HOME/bin $HOME/.local/bin $CARGO_HOME/bin $GOPATH/bin $GOBIN $BUN_INSTALL/bin"
"""A tool may look there although the PATH lacks them."""
_SYSTEM_PATH = ("/usr/bin", "/usr/sbin", "/bin", "/sbin")
"""They are large, and have only the system's packages."""
_INSTALLATION_VARIABLES = ("_HOME", "_ROOT", "_PREFIX", "GOROOT", "VIRTUAL_ENV")
_LIBRARY_VARIABLES = ("LD_LIBRARY_PATH", "LIBRARY_PATH", "CPATH", "PKG_CONFIG_PATH", "PYTHONPATH", "PERL5LIB")

_PROGRAM_FOLDERS = ("bin", "sbin", "condabin", "shims")
_LIBRARY_FOLDERS = ("lib", "lib64", "include", "pkgconfig", "site-packages", "dist-packages", "perl5")
_SIGNS = ("conda-meta", "pkg/tool", "lib/modules", "lib/tools.jar", "bin/m2.conf", "init.d/readme.txt", "bin/flutter")
"""Each identifies an installation: of conda, Go, Java (new and old), Maven, Gradle and Flutter."""
_SHARED_PARTS = ("bin", "sbin", "lib", "lib64", "libexec", "include")
_PARTS = (*_SHARED_PARTS, "share", "gems", "specifications", "extensions", "platform", "pyvenv.cfg", "etc/npmrc")
_PROJECT_FILES = (
    *(".git", ".hg", ".jj", ".svn", ".env", ".envrc"),
    *("package.json", "pyproject.toml", "Cargo.toml", "go.mod", "Gemfile", "mix.exs", "composer.json"),
)

_INTERPRETED = (".jar", ".phar", ".js", ".cjs", ".mjs", ".py")
_SCRIPT_HEAD = 4096
_NAMED_PATH = re.compile(r"""(?:(~|\$HOME|\$\{HOME\})"?|(?<![\w$}/.)]))(/[\w.@+/-]+)""")
_BASE_PYTHON = re.compile(r"^home *= *(.+)$", re.MULTILINE)
_VERSIONED = re.compile(r"/\.local/.*/v?\d+\.\d")


def open_managers(survey: Survey) -> None:
    """Open what version managers and package managers have installed."""
    for path in moved_and_usual(_MANAGERS, survey.env):
        survey.open(path)
    for folder in dict.fromkeys(located(_VERSIONS, survey.env)):
        for entry in survey.entries(folder):
            _open_installation(survey, entry.path)


def open_programs(survey: Survey, more_path: Iterable[str]) -> None:
    """Open what the variables name, with `more_path` as further folders of the PATH."""
    env = survey.env
    for name in env:
        if name.endswith(_INSTALLATION_VARIABLES):
            _open_installation(survey, env[name])

    for name in _LIBRARY_VARIABLES:
        for folder in env.get(name, "").split(":"):
            if os.path.basename(folder.rstrip("/")) in _LIBRARY_FOLDERS:
                survey.open(folder)

    path = (*env.get("PATH", "").split(":"), *more_path, *located(_USUAL_PATH, env))
    for folder in dict.fromkeys(map(survey.resolve, path)):
        if folder and folder not in _SYSTEM_PATH and not survey.is_writable(folder):
            _open_path_folder(survey, folder)


def _open_path_folder(survey: Survey, folder: str) -> None:
    is_in_installation = survey.is_opened(folder)
    if survey.is_closed(folder):
        is_in_installation = _open_surroundings(survey, folder)
        if os.path.basename(folder) in _PROGRAM_FOLDERS and not survey.has(folder, (".env", ".envrc")):
            survey.open(folder)
    if is_in_installation:
        return

    may_have_wrappers = survey.is_opened(folder) or survey.is_closed(folder)
    for entry in survey.entries(folder):
        if may_have_wrappers or entry.is_symlink():
            _open_program(survey, entry.path, set())


def _open_program(survey: Survey, path: str, seen: set[str]) -> None:
    """Open a program, its installation, and the programs that it names if it is a script."""
    program = survey.resolve(path)
    if program in seen or os.path.basename(program).startswith(".env"):  # a careless chmod makes it executable
        return
    is_run_by_script = bool(seen) and program.endswith(_INTERPRETED) and os.path.isfile(program)
    if not (is_run_by_script or survey.is_program(program)):
        return
    seen.add(program)

    # The interpreter of a virtual environment is a symlink, and finds its packages beside that.
    folder = survey.resolve(os.path.dirname(path))
    if survey.is_closed(folder) and survey.has(folder, ("../pyvenv.cfg",)):
        _open_installation(survey, os.path.dirname(folder))
    if survey.is_closed(program):
        _open_surroundings(survey, os.path.dirname(program))
        survey.open(program)

    if survey.is_opened(program):
        for named in survey.parse(program, _named_paths):
            _open_program(survey, survey.expand_home(named), seen)


def _open_surroundings(survey: Survey, folder: str) -> bool:
    """Open the installation that a folder of programs belongs to. Return whether it has one."""
    project, modules, _ = f"{folder}/".partition("/node_modules/")
    if modules:
        return bool(survey.open(project + modules))
    if os.path.basename(folder) in _PROGRAM_FOLDERS:
        return _open_installation(survey, os.path.dirname(folder))
    if _VERSIONED.search(folder) and not survey.has(folder, _PROJECT_FILES):
        return bool(survey.open(folder))
    _open_installation(survey, folder)
    return False


def _open_installation(survey: Survey, path: str) -> bool:
    """Open a folder if it is an installation, or else its usual parts. Return whether it has only its own programs."""
    prefix = survey.resolve(path)
    if not survey.is_closed(prefix):
        return False
    if survey.is_shared(prefix):
        _open_parts(survey, prefix, _SHARED_PARTS)
        return False
    if survey.has(prefix, _SIGNS) and not survey.has(prefix, (".env",)):
        return bool(survey.open(prefix))

    is_virtual_environment = survey.has(prefix, ("pyvenv.cfg",))
    has_helpers = survey.has(prefix, ("libexec",))  # unlike `lib`, that is rare in a project
    has_libraries = survey.has(prefix, ("lib", "lib64", "gems")) and not survey.has(prefix, _PROJECT_FILES)
    if not (is_virtual_environment or has_helpers or has_libraries):
        return False
    was_open = survey.is_opened(f"{prefix}/pyvenv.cfg")
    _open_parts(survey, prefix, _PARTS)
    if is_virtual_environment and not was_open:
        for base in survey.parse(f"{prefix}/pyvenv.cfg", _BASE_PYTHON.findall):
            _open_installation(survey, os.path.dirname(base))
    return True


def _open_parts(survey: Survey, prefix: str, parts: Iterable[str]) -> None:
    for part in parts:
        survey.open(f"{prefix}/{part}")


def _named_paths(text: str) -> list[str]:
    """Return the absolute paths at the start of a script, such as its interpreter and the program that it wraps."""
    head = text[:_SCRIPT_HEAD] if text.startswith("#!") else ""
    return [*dict.fromkeys(f"~{path}" if home else path for home, path in _NAMED_PATH.findall(head))]
