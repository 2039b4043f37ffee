"""Hold conversations between two hosts, and find them on the page."""

import secrets

from fleettrio.testing.waiting import wait_until
from tests.support.e2e.calls import attach, call


def new_agent(fleet, host="beta", **fields):
    """Return the address and token of an agent that both hosts know."""
    name = f"w{secrets.token_hex(3)}"
    token = attach(fleet[host], name, seen_from=fleet["alpha" if host == "beta" else "beta"], **fields)
    wait_until("its inbox is open", lambda: fleet[host].agent(f"{name}@{host}").inbox == "open")
    return f"{name}@{host}", token


def reply(host, token, msg_id, text):
    return call(host, "reply", token, re=msg_id, body=text.encode()).messages[0]


def press(scope, action):
    scope.locator(f"[data-action={action}]").click()


def row(page, message):
    return page.locator(f"#conversations [data-key='{message.trace_id}']")


def entry(page, message):
    return page.locator(f"[data-message='{message.msg_id}']")


def opened(page, message):
    page.evaluate("id => location.hash = `#/conversation/${id}`", message.trace_id)
    return entry(page, message)


def requests_of(page):
    urls = []
    page.context.on("request", lambda request: urls.append(request.url))
    return urls
