from tests.e2e.dashboard.conftest import browser, open_page, page, url  # noqa: F401 - fixtures
