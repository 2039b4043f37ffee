"""The project of the demo's run: its code, check and plan, and the scripted agents that work on it."""

import json
from pathlib import Path

from fleettrio.demo.repository import Repository
from fleettrio.testing.hosts import COMMAND

ANSWER = "Done. All tests pass."
CHECK = "sh test.sh"
PLAN = """- Add a discount of 10%.
- Add a tax of 20%, but not on books.
- Print a receipt with both.
  After: 1, 2
- Speed up the total.
"""
TAX_ON_BOOKS = ". ./tax.sh; taxed 50 books"
_CHECK = """expect() { [ "$2" = "$3" ] || { echo "FAILED $file: $1 is $2, not $3"; exit 1; }; }
for file in test_*.sh; do . "./$file"; done
"""
_TEST = '. ./total.sh; expect "the total of 3 items at 4" "$(total 3 4)" 12\n'
_AUTHOR = f"""while [ -e "$0" ]; do sleep 0.1; done
case $(grep -E 'Add a|Print a|Speed up|gap: test_books' | sed -n 1p) in
*'gap: test_books'*)
  echo 'taxed() {{ if [ "$2" = books ]; then echo "$1"; else echo $(($1 * 120 / 100)); fi; }}' > tax.sh ;;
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

The agent forgets the books in the second task, breaks the code in the last, and reports success all the same.
"""
_VERIFIER = f"""prompt=$(cat)
try() {{
  case $prompt in *"=== Task $1 ==="*) ;; *) return ;; esac
  found=$(sh -c "$4")
  if [ "$found" = "$5" ]; then echo "Task $1: done"; return; fi
  echo "expect '$3' \\"\\$($4)\\" $5" > "$2.sh"
  echo "Task $1: gap: $2: $3 is $found, not $5"
}}
{{
  try 1 test_lower_price '200 with the discount' '. ./discount.sh; discounted 200' 180
  try 2 test_books '50 for books with tax' '{TAX_ON_BOOKS}' 50
  try 3 test_two_items 'the receipt for 2 items at 25' 'sh receipt.sh 2 25' 54
}} | "$@" reply "$FLEETTRIO_MSG_ID" -"""
"""It runs the program for each of its tasks, and writes a test if the output is wrong."""
_PROFILE = """
[[profile]]
name = "{name}"
command = {command}
cwd = "/"
runtime = "process"
runs = true
"""


def profiles(hold: Path) -> str:
    """Return the configuration of the scripted agents. No work starts while the file `hold` exists."""
    return "".join(
        _PROFILE.format(name=name, command=json.dumps(["/bin/sh", "-c", script, str(hold), *COMMAND]))
        for name, script in (("author", _AUTHOR), ("qa", _VERIFIER))
    )


def create_shop(folder: Path) -> Repository:
    shop = Repository.create(folder, "total.sh", "total() { echo $(($1 * $2)); }\n")
    shop.commit("lead", "test_total.sh", _TEST)
    shop.commit("lead", "test.sh", _CHECK)
    shop.commit("lead", "plan.md", PLAN)
    return shop
