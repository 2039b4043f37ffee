"""Methods for running a team of agents on another host: its project, its work, its members and their places."""
