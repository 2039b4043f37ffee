"""The fake client of the guide "Watch and steer agents". A task's text selects what it does."""

import time

from fleettrio.testing.agents import harness

OPTIONS = [{"label": "SQLite", "description": "one file"}, {"label": "Postgres", "description": "needs a server"}]
QUESTION = {
    "tool_name": "AskUserQuestion",
    "tool_input": {"questions": [{"question": "Which database?", "options": OPTIONS}]},
}


class Steered(harness.Agent):
    def _work(self, text):
        super()._work(text)
        self.options.more = QUESTION if "Store the orders" in text else {}
        if "flaky" in text:
            self.history.append("FAILED tests/test_login.py::test_timeout")
            self.ends_at = None
        elif "Clean the build" in text or self.options.more:
            self.ends_at = None
            self.ask()

    def _close_request(self, event):
        super()._close_request(event)
        self.options.more, self.ends_at = {}, time.monotonic()


if __name__ == "__main__":
    harness.Agent = Steered
    harness.main()
