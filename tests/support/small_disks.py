"""A real disk that is soon full. Tests that use it need root."""

import contextlib
import shutil
import subprocess


@contextlib.contextmanager
def small_disk(folder, size="2000k"):
    folder.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size},mode=700", "tmpfs", folder], check=True)
    try:
        yield folder
    finally:
        subprocess.run(["umount", folder], check=True)


def fill(folder, leaving):
    """Take all but `leaving` bytes of the disk, and return the file that has them."""
    (ballast := folder / "ballast").write_bytes(bytes(shutil.disk_usage(folder).free - leaving))
    return ballast
