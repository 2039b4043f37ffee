"""pip and py-rattler, with the mirror's wheels and a channel of one small package on loopback."""

import contextlib
import hashlib
import http.server
import io
import json
import os
import random
import ssl
import subprocess
import tarfile
import threading
import venv
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest
import trustme

from fleettrio.deploy.downloads import conda
from fleettrio.deploy.downloads.child import DownloadError, Reporter
from fleettrio.deploy.downloads.pip import install_wheels
from fleettrio.testing.ports import held_port
from tests.support.mirror import MIRROR, mirror_variables

TARGET = conda.target_of("Linux", "aarch64", "2.31")
PACKAGE = "linux-aarch64/tool-1-0.tar.bz2"
PLACEHOLDER = "/opt/placeholder"
SILENT = Reporter()


def package(script=f"{PLACEHOLDER}/lib"):
    """Return a package that holds 100 kB of noise and 2 MB of zeros, and its entry in an index."""
    about = {"name": "tool", "version": "1", "build": "0", "build_number": 0, "depends": ["__glibc >=2.28"]}
    files = {"bin/tool": script.encode(), "lib/data": random.Random(1).randbytes(100_000) + bytes(2_000_000)}
    paths = [{"_path": name, "path_type": "hardlink"} for name in files]
    paths[0] |= {"prefix_placeholder": PLACEHOLDER, "file_mode": "text"}
    files["info/index.json"] = json.dumps(about).encode()
    files["info/paths.json"] = json.dumps({"paths_version": 1, "paths": paths}).encode()
    with tarfile.open(fileobj=(archive := io.BytesIO()), mode="w:bz2") as tar:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    data = archive.getvalue()
    return data, about | {"size": len(data), "sha256": hashlib.sha256(data).hexdigest(), "subdir": "linux-aarch64"}


@pytest.fixture(scope="module", autouse=True)
def confined():
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.lower().endswith("_proxy") or name.startswith("PIP_")]:
            patch.delenv(name)
        for name, value in mirror_variables(conda=False).items():
            patch.setenv(name, value)
        yield


@pytest.fixture(scope="module")
def rattler(tmp_path_factory):
    folder = tmp_path_factory.mktemp("rattler") / "tool"
    install_wheels(folder, [conda.RATTLER], what="py-rattler", reporter=SILENT)
    return folder


@pytest.fixture
def channel(tmp_path, rattler, monkeypatch):
    """A channel on the disk. Its tests share one installation of py-rattler, which takes seconds."""
    folder, (data, entry) = tmp_path / "a channel", package()
    for subdir, packages in (("linux-aarch64", {PACKAGE.split("/")[1]: entry}), ("noarch", {})):
        (folder / subdir).mkdir(parents=True)
        (folder / subdir / "repodata.json").write_text(json.dumps({"packages": packages}))
    (folder / PACKAGE).write_bytes(data)
    monkeypatch.setenv("CONDA_CHANNELS", folder.as_uri())
    monkeypatch.setattr(conda, "install_wheels", lambda folder, *_, **__: folder.symlink_to(rattler))
    return folder


@pytest.fixture
def prefix(tmp_path):
    return tmp_path / "a home" / "tool"


@contextlib.contextmanager
def serving(folder, *, tls=None, midway=lambda: None):
    """Serve `folder`, also as a proxy, and yield the address. `midway` is called in the middle of the package."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            file = folder / urlsplit(self.path).path.lstrip("/")
            file = file / "index.html" if file.is_dir() else file
            data = file.read_bytes() if file.is_file() else b""
            self.send_response(200 if data else 404)
            self.send_header("Content-Length", str(len(data)))
            self.end_headers()
            with contextlib.suppress(OSError):
                self.wfile.write(data[: len(data) // 2])
                if not (file == folder / PACKAGE and midway()):
                    self.wfile.write(data[len(data) // 2 :])

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def install(prefix, reporter=SILENT, target=TARGET, **options):
    conda.install_packages(prefix, ["tool"], target, what="tool", reporter=reporter, **options)


def leftovers(prefix):
    return {entry.name for entry in prefix.parent.iterdir()} - {"tool.lock"}


def failure(prefix, **options):
    with pytest.raises(DownloadError) as caught:
        install(prefix, **options)
    assert leftovers(prefix) == set()
    return caught.value


def test_packages_are_relocated_for_another_machine(channel, prefix, monkeypatch):
    monkeypatch.setattr(conda, "install_wheels", install_wheels)
    (prefix.parent / ".tool.partial-of-a-killed-command/prefix").mkdir(parents=True)
    notes = []
    install(prefix, Reporter(notes.append), final_prefix="/home/ann/tool")
    assert (prefix / "bin/tool").read_text() == "/home/ann/tool/lib"
    assert leftovers(prefix) == {"tool"}
    assert (MIRROR / "wheels").as_uri() in notes[0]
    assert channel.as_uri() in notes[1]


@pytest.mark.parametrize("scheme", ["file", "http"])
def test_changed_package_is_refused(channel, prefix, monkeypatch, scheme):
    (channel / PACKAGE).write_bytes(package("something else")[0])
    with serving(channel) as address:
        if scheme == "http":
            monkeypatch.setenv("CONDA_CHANNELS", f"http://{address}")
        assert failure(prefix).reason == "checksum"


def test_package_without_a_checksum_is_refused(channel, prefix):
    index = channel / "linux-aarch64/repodata.json"
    index.write_text(index.read_text().replace("sha256", "other"))
    assert failure(prefix).reason == "checksum"


def test_system_that_is_too_old(channel, prefix):
    assert failure(prefix, target=conda.target_of("Linux", "aarch64", "2.17")).reason == "no-package"


@pytest.mark.parametrize("machine", [("Linux", "x86_64", ""), ("Linux", "riscv64", "2.39"), ("FreeBSD", "amd64", "1")])
def test_unsupported_platform(machine):
    with pytest.raises(DownloadError) as caught:
        conda.target_of(*machine)
    assert caught.value.reason == "unsupported-platform"


@pytest.mark.parametrize(("reported", "expected"), [("14.5", "14.5"), ("10.16", "14.0")])
def test_version_of_macos_is_not_taken_from_its_compatibility_mode(monkeypatch, reported, expected):
    monkeypatch.setattr(conda.os, "uname", lambda: os.uname_result(("Darwin", "mac", "23.5.0", "", "x86_64")))
    monkeypatch.setattr(conda.platform, "mac_ver", lambda: (reported, (), ""))
    assert conda.local_target().version == expected


def test_unreachable_channel_is_named_without_its_password(channel, prefix, monkeypatch):
    with held_port() as closed:
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        monkeypatch.setenv("CONDA_CHANNELS", f"http://ann:secret@{address}/t/secret/main")
        shown = []
        error = failure(prefix, reporter=Reporter(shown.append, shown.append))
    assert (error.reason, address in str(error), "secret" in f"{error} {shown}") == ("index", True, False)


def test_cut_transfer(channel, prefix, monkeypatch):
    with serving(channel, midway=lambda: True) as address:
        monkeypatch.setenv("CONDA_CHANNELS", f"http://{address}")
        assert failure(prefix).reason == "transfer"


def test_proxy_is_used(channel, prefix, monkeypatch):
    with serving(channel) as proxy, held_port() as closed:
        monkeypatch.setenv("CONDA_CHANNELS", f"http://127.0.0.1:{closed.getsockname()[1]}")
        monkeypatch.setenv("HTTP_PROXY", f"http://{proxy}")
        install(prefix)
    assert (prefix / "bin/tool").read_text() == f"{prefix}/lib"


def test_private_ca_is_trusted_only_through_ssl_cert_file(channel, prefix, tmp_path, monkeypatch):
    authority, context = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with serving(channel, tls=context) as address:
        monkeypatch.setenv("CONDA_CHANNELS", f"https://{address}")
        assert failure(prefix).reason == "index"
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        install(prefix)
    assert leftovers(prefix) == {"tool"}


def test_interrupt_leaves_no_file_or_process(channel, prefix, monkeypatch):
    halfway, ended = threading.Event(), threading.Event()
    before = psutil.Process().children()

    def progress(_):
        if halfway.is_set():
            raise KeyboardInterrupt

    with serving(channel, midway=lambda: halfway.set() or ended.wait(60)) as address:
        monkeypatch.setenv("CONDA_CHANNELS", f"http://{address}")
        with pytest.raises(KeyboardInterrupt):
            install(prefix, Reporter(progress=progress))
        ended.set()
    assert (leftovers(prefix), psutil.Process().children()) == (set(), before)


def test_concurrent_commands_download_once(channel, prefix, monkeypatch):
    halfway, waiting, transfers = threading.Event(), threading.Event(), []

    def midway():
        transfers.append(1)
        halfway.set()
        waiting.wait(60)

    with serving(channel, midway=midway) as address, ThreadPoolExecutor() as pool:
        monkeypatch.setenv("CONDA_CHANNELS", f"http://{address}")
        first = pool.submit(install, prefix)
        assert halfway.wait(60)
        assert not prefix.exists()
        install(prefix, Reporter(lambda _: waiting.set()))
        assert (prefix / "bin/tool").exists()
        first.result()
    assert (transfers, leftovers(prefix)) == ([1], {"tool"})


@pytest.mark.needs_root
@pytest.mark.parametrize(("size", "reason"), [("64k", "disk"), ("1m", "unpack")])
def test_full_disk(channel, prefix, monkeypatch, size, reason):
    prefix.parent.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "none", prefix.parent], check=True)
    try:
        with serving(channel) as address:
            monkeypatch.setenv("CONDA_CHANNELS", f"http://{address}")
            error = failure(prefix)
    finally:
        subprocess.run(["umount", prefix.parent], check=True)
    assert (error.reason, "No space left" in str(error)) == (reason, True), str(error)


def test_pip_follows_its_settings_except_those_about_environments(tmp_path, monkeypatch):
    settings = f"find-links = {MIRROR / 'wheels'}\nrequire-virtualenv = true\nuser = true\nprefix = /nowhere\nquiet = 1"
    (tmp_path / "pip.conf").write_text(f"[install]\n{settings}\n")
    monkeypatch.setenv("PIP_CONFIG_FILE", str(tmp_path / "pip.conf"))
    monkeypatch.delenv("PIP_FIND_LINKS")
    notes = []
    install_wheels(tmp_path / "lib", ["h11"], what="h11", reporter=Reporter(notes.append))
    assert (tmp_path / "lib/h11/__init__.py").exists()
    assert [str(MIRROR) in note for note in notes] == [True]


def test_pip_without_a_network_gives_the_cause(prefix, monkeypatch):
    monkeypatch.delenv("PIP_NO_INDEX")
    monkeypatch.delenv("PIP_FIND_LINKS")
    with held_port() as closed:
        monkeypatch.setenv("PIP_INDEX_URL", f"http://127.0.0.1:{closed.getsockname()[1]}")
        error = failure(prefix)
    assert (error.reason, "Connection refused" in str(error)) == ("pip", True)


@pytest.mark.parametrize("extra", [b"", b"changed"])
def test_set_up_without_ensurepip_installs_only_the_locked_pip(tmp_path, extra):
    (wheel,) = (MIRROR / "wheels").glob("pip-*.whl")
    (tmp_path / wheel.name).write_bytes(wheel.read_bytes() + extra)
    (tmp_path / "pip").mkdir()
    (tmp_path / "pip/index.html").write_text(f'<a href="../{wheel.name}#sha256=0">pip</a>')
    venv.create(tmp_path / "env", symlinks=True)
    command = [tmp_path / "env/bin/python", Path(__file__).parents[4] / "scripts/bootstrap_pip.py"]
    with serving(tmp_path) as address:
        code = subprocess.run(command, env=os.environ | {"PIP_INDEX_URL": f"http://{address}"}).returncode
    assert (code, (tmp_path / "env/bin/pip").exists()) == ((1, False) if extra else (0, True))
