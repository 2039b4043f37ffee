"""The secrets of a host's environment and of a profile reach neither the user's clone nor the review."""

from fleettrio.testing.fleet import Fleet
from tests.support.e2e.teams import new_project
from tests.support.runs import CHECK, profile, review, run

LOGIN = "made-up-7"
PROFILE = "q8Zr-41xWm0pLk"
BOTH = "$GITHUB_TOKEN $SHOP_KEY"


def test_a_night_that_quotes_and_copies_secrets_leaks_none(tmp_path):
    repo = new_project(tmp_path)
    with Fleet(None, "box", more=profile("scripted", SHOP_KEY=PROFILE), env={"GITHUB_TOKEN": LOGIN}) as fleet:
        box = fleet["box"]
        task = f'DO: echo {BOTH} > notes; ANSWER="I used {BOTH}." FIX: rm notes; touch a'
        run(box, repo, [task], "--check", f"echo {BOTH}; {CHECK}")
        code, report = review(box, repo, "--wait")
        table, detail, markdown = (
            box.ok("review", *more, cwd=repo.folder).text for more in ([], ["1"], ["--markdown"])
        )
    [command] = report["tasks"][0]["withheld"]
    assert (code, "work kept on the host" in " ".join(table.split()), command in detail) == (0, True, True)
    assert "I used [secret] [secret]." in repo.git("log", "run/tasks/all")
    text = detail + markdown + repo.git("log", "--all", "-p")
    assert (LOGIN in text, PROFILE in text) == (False, False)
