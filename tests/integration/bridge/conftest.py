import ssl

import httpx2
import pytest


@pytest.fixture
def http(server):
    tls = ssl.create_default_context(cafile=server.ca_file)
    with httpx2.Client(base_url=server.url, verify=tls, trust_env=False, timeout=60) as client:
        yield client
