"""Install the pip of requirements.lock into this environment, for a Python without `ensurepip` (Debian's python3-venv).

It reads `PIP_INDEX_URL` and the proxy variables, but not pip's files.
"""

import hashlib
import html
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import urljoin
from urllib.request import urlopen

LOCK = Path(__file__).resolve().parent.parent / "requirements.lock"
TIMEOUT_S = 20


def download(name):
    index = os.environ.get("PIP_INDEX_URL", "https://pypi.org/simple").rstrip("/")
    with urlopen(f"{index}/pip/", timeout=TIMEOUT_S) as page:  # noqa: S310 - the user's own index
        link = re.search(rf'href="([^"]*{re.escape(name)})[#"]', page.read().decode())
    if link is None:
        raise OSError("the index does not list it")
    with urlopen(urljoin(page.url, html.unescape(link[1])), timeout=TIMEOUT_S) as wheel:  # noqa: S310 - verified below
        return wheel.read()


def main():
    version, hashes = re.search(r"^pip==(\S+)((?: \\\n +--hash=\S+)+)", LOCK.read_text(), re.MULTILINE).groups()
    name = f"pip-{version}-py3-none-any.whl"
    print(f"set-up: this Python has no ensurepip; downloading {name}", flush=True)
    try:
        data = download(name)
    except (OSError, ValueError) as error:
        sys.exit(f"set-up: cannot download {name}: {error}\nset-up: check the network, or install python3-venv")
    if hashlib.sha256(data).hexdigest() not in hashes:
        sys.exit(f"set-up: {name} does not have the checksum that requirements.lock gives")
    with tempfile.TemporaryDirectory() as folder:
        wheel = Path(folder, name)
        wheel.write_bytes(data)
        install = [sys.executable, wheel / "pip", "install", "--quiet", "--no-index", "--ignore-installed", wheel]
        sys.exit(subprocess.run(install, check=False).returncode)


if __name__ == "__main__":
    main()
