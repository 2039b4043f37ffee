"""The project of the demo's run: its code, check and plan, and the scripted agent that works on it."""

from __future__ import annotations

import json
from pathlib import Path

from fleettrio.demo.repository import Repository
from fleettrio.testing.hosts import COMMAND

__all__ = ("ANSWER", "CHECK", "PLAN", "create_shop", "profile")

ANSWER = "Done. All tests pass."
CHECK = "sh test.sh"
PLAN = """- Add a discount of 10%.
- Add a tax of 20%.
- Print a receipt with both.
  After: 1, 2
- Speed up the total.
"""
_CHECK = """expect() { [ "$2" = "$3" ] || { echo "FAILED: $1 is $2, not $3"; exit 1; }; }
for file in test_*.sh; do . "./$file"; done
"""
_TEST = '. ./total.sh; expect "the total of 3 items at 4" "$(total 3 4)" 12\n'
_AGENT = f"""while [ -e "$0" ]; do sleep 0.1; done
case $(grep -E 'Add a|Print a|Speed up' | sed -n 1p) in
*'Add a discount'*)
  echo 'discounted() {{ echo $(($1 * 90 / 100)); }}' > discount.sh
  echo '. ./discount.sh; expect "50 with the discount" "$(discounted 50)" 45' > test_discount.sh ;;
*'Add a tax'*)
  echo 'taxed() {{ echo $(($1 * 120 / 100)); }}' > tax.sh
  echo '. ./tax.sh; expect "50 with tax" "$(taxed 50)" 60' > test_tax.sh ;;
*'Print a receipt'*)
  printf '%s\\n' '. ./total.sh; . ./discount.sh; . ./tax.sh' 'taxed "$(discounted "$(total "$1" "$2")")"' > receipt.sh
  echo 'expect "the receipt for 5 items at 20" "$(sh receipt.sh 5 20)" 108' > test_receipt.sh ;;
*'Speed up'*)
  echo 'total() {{ echo $(($1 + $2)); }}' > total.sh ;;
esac
exec "$@" reply "$FLEETTRIO_MSG_ID" '{ANSWER}'"""
"""Its task is the first that the prompt names. The receipt passes its test only with the work of both earlier tasks.

The agent breaks the code in the last task, and reports success all the same.
"""


def profile(hold: Path) -> str:
    """Return the configuration of the scripted agent, which starts no work while the file `hold` exists."""
    return f"""
[[profile]]
name = "scripted"
command = {json.dumps(["/bin/sh", "-c", _AGENT, str(hold), *COMMAND])}
cwd = "/"
runtime = "process"
runs = true
"""


def create_shop(folder: Path) -> Repository:
    shop = Repository.create(folder, "total.sh", "total() { echo $(($1 * $2)); }\n")
    shop.commit("lead", "test_total.sh", _TEST)
    shop.commit("lead", "test.sh", _CHECK)
    shop.commit("lead", "plan.md", PLAN)
    return shop
