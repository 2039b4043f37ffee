from tests.e2e.client.conftest import background, caller, connect, form, host, limited_host, new_token, serve  # noqa: F401 - fixtures
