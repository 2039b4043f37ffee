"""Notifications derived from the actions that the other components produce.

- `operator`: alerts for the operator, and the time of the operator's last command.
- `attention`: the rate limit, and the notifications that follow from the list of what needs the operator.
- `activity`, `stalls`: tasks whose agent shows no activity, or cannot work.
- `failures`: failed sends that have not been reported to their sender yet.
- `outcomes`: notices for the senders of requests that get no answer.
- `request_counts`: how many of a model's requests have no outcome yet.
- `nudges`: reminders typed into the terminal of a pull client that has queued messages.
"""
