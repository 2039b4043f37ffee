"""Like `fork_client`, but with a separate server for each installation that PYTHONPATH names."""

import os
import zlib

import fork_client

if __name__ == "__main__":
    fork_client.ADDRESS += f"-{zlib.crc32(os.environb[b'PYTHONPATH'])}"  # the path is too long for an address
    fork_client.main()
