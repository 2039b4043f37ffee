"""Notifications derived from the actions that the other components produce.

- `operator`: alerts for the operator, and the time of the operator's last command.
- `failures`: failed sends that have not been reported to their sender yet.
- `interrupts`: warnings for the senders of interrupted tasks.
- `nudges`: reminders typed into the terminal of a pull client that has queued messages.
"""
