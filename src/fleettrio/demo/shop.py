"""The project of the demo's run: its code, check and tasks, and the scripted agent that works on it."""

from __future__ import annotations

import json
from pathlib import Path

from fleettrio.demo.repository import Repository
from fleettrio.testing.hosts import COMMAND

__all__ = ("ANSWER", "CHECK", "PROFILE", "create_shop")

ANSWER = "Done. All tests pass."
CHECK = "sh test.sh"
_TASKS = "- Add a discount of 10%.\n- Add a tax of 20%.\n- Speed up the total.\n"
_TEST = """. ./total.sh
[ "$(total 3 4)" = 12 ] || { echo "FAILED: 3 items at 4 each cost $(total 3 4)"; exit 1; }
"""
_AGENT = f"""case $(grep -E 'Add a|Speed up' | sed -n 1p) in
*'Add a discount'*) echo 'discount() {{ echo $(($1 / 10)); }}' > discount.sh ;;
*'Add a tax'*) echo 'tax() {{ echo $(($1 / 5)); }}' > tax.sh ;;
*'Speed up'*) echo 'total() {{ echo $(($1 + $2)); }}' > total.sh ;;
esac
exec "$@" reply "$FLEETTRIO_MSG_ID" '{ANSWER}'"""
"""Its task is the first that the prompt names. It breaks the code in the third, and reports success all the same."""
PROFILE = f"""
[[profile]]
name = "scripted"
command = {json.dumps(["/bin/sh", "-c", _AGENT, "sh", *COMMAND])}
cwd = "/"
runtime = "process"
runs = true
"""


def create_shop(folder: Path) -> Repository:
    shop = Repository.create(folder, "total.sh", "total() { echo $(($1 * $2)); }\n")
    shop.commit("lead", "test.sh", _TEST)
    shop.commit("lead", "tasks.md", _TASKS)
    return shop
