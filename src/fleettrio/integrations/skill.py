"""The skill that teaches a user's own agent to prepare runs and to exchange messages."""

from pathlib import Path

SKILL = Path(__file__).with_name("SKILL.md")
