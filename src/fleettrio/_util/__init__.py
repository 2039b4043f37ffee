"""Files, processes, environments, logging and text. This file imports nothing, because every hook loads it."""
