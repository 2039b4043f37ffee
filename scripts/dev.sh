#!/usr/bin/env bash
# Installs the system packages, the locked Python packages and an editable fleettrio. With the argument `test-tools`, it
# installs only system packages, including those that just the tests need.
#
# On Debian and its derivatives, missing packages are installed as root or with sudo. Otherwise they are listed, and only
# Python is required: the demo downloads RabbitMQ and tmux, and the extension is optional.
# PYTHON=/path/to/python3 chooses the interpreter; FLEETTRIO_EXTENSIONS=no leaves the compiled extension out.
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf 'set-up: %s\n' "$*"; }
fail() { printf 'set-up: %s\n' "$@" >&2; exit 1; }

has_broker() {
    local folders=/usr/lib/rabbitmq/bin:/usr/local/sbin:/opt/homebrew/sbin:$HOME/.local/share/fleettrio/rabbitmq/lib/rabbitmq/sbin
    PATH=${RABBITMQ_SBIN:-$folders:$PATH} command -v rabbitmq-server > /dev/null
}
has_compiler() { command -v "${CC:-cc}" > /dev/null || command -v gcc > /dev/null; }
has_headers() {
    "$1" -c 'import os, sys, sysconfig; sys.exit(not os.path.exists(sysconfig.get_path("include") + "/Python.h"))'
}
has_venv() { "$1" -c 'import ensurepip, venv; ensurepip.version()' 2> /dev/null; }

# Prints the real path: the tests' other users may be unable to follow a link in a home folder, such as pyenv's.
find_python() {
    local candidate
    for candidate in "${PYTHON:-}" python3 python3.15; do
        "$candidate" -c 'import os, sys; assert sys.version_info >= (3, 15); print(os.path.realpath(sys.executable))' 2> /dev/null && return
    done
}

python=$(find_python) || fail "Python 3.15 or later not found; set PYTHON=/path/to/python3" \
    "\`uv python install 3.15\` installs one without root"

# --- which system packages are missing ---------------------------------------------------------
missing=()
has_venv "$python" || missing+=(python3-venv)
has_broker || missing+=(rabbitmq-server)
command -v tmux > /dev/null || missing+=(tmux)
if [ -e /etc/debian_version ]; then PATH=$PATH:/usr/sbin:/sbin command -v ip > /dev/null || missing+=(iproute2); fi # for network namespaces
if [ "${1:-}" = test-tools ]; then
    command -v screen > /dev/null || missing+=(screen) # for the example transport
    command -v node > /dev/null || missing+=(nodejs) # for the opencode plugin
    command -v git-crypt > /dev/null || missing+=(git-crypt) # for git work with encrypted files
    command -v git-lfs > /dev/null || missing+=(git-lfs) # for git work with large files
    command -v chromium > /dev/null || missing+=(chromium) # for the dashboard
    command -v promtool > /dev/null || missing+=(prometheus) # for the metrics and alert rules
    if [ -e /etc/debian_version ]; then
        command -v chromium-headless-shell > /dev/null || missing+=(chromium-headless-shell) # faster than chromium
        command -v systemd-analyze > /dev/null || missing+=(systemd) # for the services
        for shell in zsh fish tcsh; do command -v "$shell" > /dev/null || missing+=("$shell"); done # as login shells
        [ -x /usr/sbin/sshd ] || missing+=(openssh-server openssh-client) # for forwarded sockets
        command -v socat > /dev/null || missing+=(socat) # likewise
        command -v bwrap > /dev/null || missing+=(bubblewrap) # for the example sandbox
        command -v valgrind > /dev/null || missing+=(valgrind) # for `make gate`
    fi
fi
if [ "${FLEETTRIO_EXTENSIONS:-}" != no ]; then
    has_compiler || missing+=(gcc libc6-dev)
    has_headers "$python" || missing+=(python3-dev)
fi

# Only a member of an administrators' group is asked for a password.
can_be_root() {
    [ "$(id -u)" -ne 0 ] || return 0
    command -v sudo > /dev/null || return 1
    sudo -n true 2> /dev/null && return 0
    id -nG | grep -qwE 'sudo|admin|wheel' && say "using sudo to install: $*" && sudo -v
}

# Debian starts a service when its package is installed. The demo and the tests run a private broker, so a temporary
# policy-rc.d keeps the system-wide one from starting.
install_debian() {
    local root=() policy=/usr/sbin/policy-rc.d status=0
    [ "$(id -u)" -eq 0 ] || root=(sudo)
    say "installing the Debian packages: $*"
    if [ ! -e "$policy" ]; then
        # Remove the policy on any exit.
        trap "${root[*]} rm -f $policy" EXIT
        say "creating a temporary $policy so that no system service starts"
        printf '#!/bin/sh\nexit 101\n' | "${root[@]}" tee "$policy" > /dev/null
        "${root[@]}" chmod 755 "$policy"
    fi
    {
        "${root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq update \
            && "${root[@]}" env DEBIAN_FRONTEND=noninteractive apt-get -qq install --yes --no-install-recommends "$@"
    } > /dev/null < /dev/null || status=$?
    [ "$status" -eq 0 ] || fail "apt-get could not install: $*" "its message is above; install them by hand, then run this again"
}

if [ ${#missing[@]} -gt 0 ]; then
    if [ ! -e /etc/debian_version ] || ! command -v apt-get > /dev/null; then
        say "this is not Debian, so nothing is installed for you. Missing here (Debian's names): ${missing[*]}"
        case "$(uname -s)" in
            Darwin) say "on macOS: brew install rabbitmq tmux; a compiler: xcode-select --install" ;;
        esac
        if [ "${1:-}" = test-tools ]; then
            has_broker && command -v tmux > /dev/null || fail "RabbitMQ and tmux are needed for the tests"
        fi
    elif can_be_root "${missing[@]}"; then
        install_debian "${missing[@]}"
    elif [ "${1:-}" = test-tools ]; then
        fail "missing: ${missing[*]}" "install them as root: apt-get install ${missing[*]}"
    else
        say "continuing without the packages that only root can install: ${missing[*]}"
    fi
fi
[ "${1:-}" != test-tools ] || exit 0

# --- the environment ----------------------------------------------------------------------------
export PIP_DISABLE_PIP_VERSION_CHECK=1
if ! .venv/bin/python -c 'import pip, sys; assert sys.version_info >= (3, 15)' 2> /dev/null; then
    say "creating .venv with $("$python" --version)"
    if has_venv "$python"; then
        "$python" -m venv --clear .venv
    else
        "$python" -m venv --clear --without-pip .venv
        .venv/bin/python scripts/bootstrap_pip.py
    fi
fi
say "installing the locked packages (requirements.lock, checked by hash)"
# The lock is complete. Without --no-deps, an old pip resolves a dependency with an extra to its newest, unlocked version.
.venv/bin/python -m pip install --quiet --no-deps --no-compile --require-hashes -r requirements.lock
# Write their bytecode while the extension is built. Like pip, ignore a package's files that do not compile.
.venv/bin/python -W ignore -m compileall -qq -j 0 .venv/lib/python*/site-packages src &
say "installing fleettrio in editable mode"
.venv/bin/python -m pip install --quiet --no-deps --no-build-isolation --editable .
wait
.venv/bin/python - << 'PYTHON'
from fleettrio import _accel

why = f" ({_accel.PROBLEM})" if _accel.PROBLEM else ""
print(f"set-up: done; the hot path is {_accel.IMPLEMENTATION}{why}")
PYTHON
