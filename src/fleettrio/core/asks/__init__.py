"""Blocking questions (ASK and ANSWER) and the client calls that wait for them.

- `asker`: sending a question and waiting for its answer.
- `responder`: delivering a question to a listening client and sending the answer.
- `task_questions`: keeping a question for the sender of the asker's task, and waking that sender.
- `long_poll`: the life cycle of client calls that wait for messages, answers or delivery outcomes.
"""
