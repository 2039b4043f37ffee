"""Reply to each task and question with its text in upper case."""

import fleettrio


def handle(task: fleettrio.Message) -> str:
    return task.text.upper()


with fleettrio.connect() as client:
    client.serve(handle)
