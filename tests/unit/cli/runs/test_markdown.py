"""`review --markdown`, as a Markdown parser reads it."""

import re

import pytest
from markdown_it import MarkdownIt

from fleettrio.cli.runs.markdown import MAX_LENGTH, as_markdown
from fleettrio.schema.runs import TaskDetail, Usage
from tests.support.run_views import assessment, task, view


def report(*tasks, warnings=(), **fields):
    fields = {"text": "Do it.", "follow_ups": [], "history": [], "output": "", "files": ["a.py"]} | fields
    run = view(*tasks, warnings=[*warnings])
    details = [TaskDetail(task=each, **({"answers": [each.answer or ""]} | fields)) for each in tasks]
    return as_markdown(run, details, assessment(run))


def test_the_report_has_each_answer_note_and_file(snapshot):
    tasks = [task(1, usage=Usage(1_200, 34, ("sonnet",)), notes=["tests-changed"]), task(2, "failed", cause="No key.")]
    snapshot("report", report(*tasks, follow_ups=["Add b."], answers=["Added a.", "Added b."])[0])


@pytest.mark.parametrize("escape", ["```", "`", "````\n", "\r```\r", "\u2028```\u2028", "~~~\n", "\\", "</code></pre>"])
def test_untrusted_text_stays_inside_code(escape):
    text = f"{escape}\n# EVIL\n\n<img src=EVIL> ![EVIL](http://x) @EVIL closes #EVIL\n{escape}"
    fields = {"title": text, "reason": text, "cause": text, "stale_files": [text], "usage": Usage(1, 1, (text,))}
    tasks = [task(1, "failed", **fields), task(2, combined="conflict", conflicts=[text], answer=text)]
    markdown, _ = report(
        *tasks, warnings=[text], follow_ups=[text], answers=[text, text], files=[text], settlement=text
    )
    tokens = [each for token in MarkdownIt("commonmark").parse(markdown) for each in token.children or [token]]
    outside = (token for token in tokens if token.type not in ("code_inline", "fence"))
    text = "".join(f"{token.content}{token.attrs}" for token in outside)
    assert "EVIL" not in re.sub("<code>[^<]*</code>", "", text)
    assert (text.count("<code>"), sum(token.type == "heading_open" for token in tokens)) == (4, 3)


def test_long_answers_are_cut_to_fit_a_pull_request():
    markdown, is_whole = report(*(task(n, answer="word " * 6_000 * (n > 1) + "end") for n in range(1, 21)))
    assert (len(markdown) < MAX_LENGTH, is_whole, markdown.count("fleettrio review")) == (True, False, 19)
