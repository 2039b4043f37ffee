"""Send the toolchains that a run downloads to a cache. The installed ones are read-only, and linked from there."""

import contextlib
import functools
import os
from collections.abc import Iterator, Mapping

from fleettrio.boundary.places import located
from fleettrio.boundary.survey import entries

_OWN = "fleettrio/toolchains"
_SKIP_REHASH = b"""case " $* " in
    *" install "* | *" uninstall "*) pyenv-rehash() { :; }; export -f pyenv-rehash ;;
esac
"""
"""A hook of pyenv, which otherwise fails a successful `pip install` because it cannot rewrite its shims."""


def installer_variables(env: Mapping[str, str]) -> dict[str, str]:
    """Bring the links up to date, and return the variables that lead the installers to them."""
    [cache] = located("$XDG_CACHE_HOME", env)
    return _uv(cache, env) | _pyenv(cache, env) | _rustup(cache, env) | _mise(cache, env) | _conda(cache, env)


def _uv(cache: str, env: Mapping[str, str]) -> dict[str, str]:
    installed = located("$UV_PYTHON_INSTALL_DIR $XDG_DATA_HOME/uv/python", env)[0]
    own = f"{cache}/{_OWN}/uv"
    pythons = [each for each in entries(installed) if each.is_dir(follow_symlinks=False) and each.name[0] != "."]
    for python in pythons:  # uv ignores a symlink to a whole installation
        _link(cache, f"uv/{python.name}", _contents(python.path))
    for python in entries(own):
        was_uninstalled = os.path.islink(f"{python.path}/bin") and not os.path.exists(f"{python.path}/bin")
        if was_uninstalled:
            _unlink(cache, "uv", python.name)
    return {"UV_PYTHON_INSTALL_DIR": own, "UV_PYTHON_BIN_DIR": f"{cache}/{_OWN}/bin"}


def _pyenv(cache: str, env: Mapping[str, str]) -> dict[str, str]:
    if not os.path.isdir(located("$PYENV_ROOT $HOME/.pyenv", env)[0]):
        return {}
    with contextlib.suppress(OSError), _entered(cache, "pyenv/exec") as folder:
        opener = functools.partial(os.open, mode=0o644, dir_fd=folder)
        with open("skip-rehash.bash", "xb", opener=opener) as hook:
            hook.write(_SKIP_REHASH)
    return {
        "PYENV_HOOK_PATH": ":".join(filter(None, (f"{cache}/{_OWN}/pyenv", env.get("PYENV_HOOK_PATH")))),
        # Before 2.6.16, it takes read-only shims for locked ones, and waits. With 0, it waits for up to a second.
        "PYENV_REHASH_TIMEOUT": "-1",
    }


def _rustup(cache: str, env: Mapping[str, str]) -> dict[str, str]:
    [installed] = located("$RUSTUP_HOME", env)
    if not os.path.isdir(installed):
        return {}
    _link(cache, "rustup", {"settings.toml": f"{installed}/settings.toml"})
    _link(cache, "rustup/toolchains", _contents(f"{installed}/toolchains"))
    return {"RUSTUP_HOME": f"{cache}/{_OWN}/rustup"}


def _mise(cache: str, env: Mapping[str, str]) -> dict[str, str]:
    installed = located("$MISE_DATA_DIR $XDG_DATA_HOME/mise", env)[0]
    if not os.path.isdir(installed):
        return {}
    _link(cache, "mise/plugins", _contents(f"{installed}/plugins"))
    shared = [env.get("MISE_INSTALLS_DIR") or f"{installed}/installs", env.get("MISE_SHARED_INSTALL_DIRS", "")]
    return {
        "MISE_DATA_DIR": f"{cache}/{_OWN}/mise",
        "MISE_STATE_DIR": f"{cache}/{_OWN}/mise-state",
        "MISE_INSTALLS_DIR": "",
        "MISE_SHARED_INSTALL_DIRS": ":".join(filter(None, shared)),
        # The user has never been asked about a new checkout, whose code runs anyway.
        "MISE_TRUSTED_CONFIG_PATHS": "/",
    }


def _conda(cache: str, env: Mapping[str, str]) -> dict[str, str]:
    if not (env.get("CONDA_EXE") or env.get("MAMBA_EXE")):
        return {}
    # New downloads and environments go to the first folder. The usual environments are found without being named.
    packages = [f"{cache}/{_OWN}/conda/pkgs", env.get("CONDA_PKGS_DIRS", "")]
    name = "CONDA_ENVS_DIRS" if env.get("CONDA_ENVS_DIRS") else "CONDA_ENVS_PATH"  # conda refuses to have both
    environments = [f"{cache}/{_OWN}/conda/envs", env.get(name, "")]
    return {
        "CONDA_PKGS_DIRS": ",".join(filter(None, packages)),
        name: ":".join(filter(None, environments)),
        "CONDA_REGISTER_ENVS": "false",
    }


def _contents(folder: str) -> dict[str, str]:
    return {entry.name: entry.path for entry in entries(folder)}


def _link(cache: str, folder: str, targets: Mapping[str, str]) -> None:
    """Make symlinks in one of the run's folders, and remove broken ones. What a run has installed there stays."""
    with contextlib.suppress(OSError), _entered(cache, folder) as descriptor:
        present = _remove_broken_links(descriptor)
        for name in targets.keys() - present:
            with contextlib.suppress(FileExistsError):  # another checkout was faster
                os.symlink(targets[name], name, dir_fd=descriptor)


def _unlink(cache: str, folder: str, name: str) -> None:
    """Remove a folder of broken symlinks."""
    _link(cache, f"{folder}/{name}", {})
    with contextlib.suppress(OSError), _entered(cache, folder) as descriptor:
        os.rmdir(name, dir_fd=descriptor)


def _remove_broken_links(descriptor: int) -> set[str]:
    """Return the names that remain."""
    names = set(os.listdir(descriptor))
    broken = {name for name in names if not os.access(name, os.F_OK, dir_fd=descriptor)}
    for name in broken:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(name, dir_fd=descriptor)
    return names - broken


@contextlib.contextmanager
def _entered(cache: str, folder: str) -> Iterator[int]:
    """Create and open one of the run's folders. Raises `OSError` at a symlink, which an agent may have made."""
    with contextlib.ExitStack() as stack:
        descriptor = os.open(cache, os.O_DIRECTORY)
        stack.callback(os.close, descriptor)
        for name in f"{_OWN}/{folder}".split("/"):
            with contextlib.suppress(FileExistsError):
                os.mkdir(name, dir_fd=descriptor)
            descriptor = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptor)
            stack.callback(os.close, descriptor)
        yield descriptor
