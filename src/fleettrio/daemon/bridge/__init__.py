"""The daemon's side of the bridge. It only reads and writes files below the bridge root, and opens no socket."""
