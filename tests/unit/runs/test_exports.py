"""JSON, JSON Lines and CSV that no tracker's rules apply to give a task for each open record."""

import json
import tracemalloc

import pytest

from fleettrio.runs.reading.exports import is_table, read_data
from fleettrio.runs.reading.task_file import TaskFileError
from fleettrio.schema.runs import MAX_TEXT
from tests.support.plan_files import keys, order, read


def jira(title, text, status):
    runs = [{"type": "text", "text": text[:3]}, {"type": "text", "text": text[3:]}]
    document = {"type": "doc", "content": [{"type": "paragraph", "content": runs}]}
    return {"key": "AB-1", "fields": {"summary": title, "description": document, "status": {"name": status, "id": "1"}}}


def notion(title, text, is_done):
    name, notes = ([{"type": "text", "text": {"content": each, "link": None}}] for each in (title, text))
    cells = {"Name": ("title", name), "Notes": ("rich_text", notes), "Done": ("checkbox", is_done)}
    return {"properties": {key: {"id": "x", "type": kind, kind: value} for key, (kind, value) in cells.items()}}


WHY = "It fails, twice."
EXPORTS = {
    "gh": [{"title": "Old", "body": "", "state": "CLOSED"}, {"title": "Fix", "body": WHY, "state": "OPEN"}],
    "gitlab": [
        {"id": 7, "iid": 1, "issue_type": "issue", "title": "Old", "state": "closed"},
        {"id": 8, "iid": 2, "issue_type": "issue", "title": "Fix", "description": WHY, "state": "opened"},
    ],
    "jira": {"total": 2, "issues": [jira("Old", "", "Won't Do"), jira("Fix", WHY, "To Do")]},
    "linear": {
        "data": {
            "issues": {
                "nodes": [
                    {"title": "Old", "state": {"name": "Canceled"}},
                    {"title": "Fix", "state": {"name": "Backlog"}, "comments": {"nodes": [{"body": WHY}]}},
                ]
            }
        }
    },
    "trello": {
        "name": "Board",
        "lists": [{"id": "a", "name": "Done", "closed": False}, {"id": "b", "name": "Doing", "closed": False}],
        "cards": [{"name": "Old", "desc": "", "idList": "a"}, {"name": "Fix", "desc": WHY, "idList": "b"}],
    },
    "notion": {"results": [notion("Old", "", True), notion("Fix", WHY, False)]},
    "todos": {
        "tasks": [{"content": "Old", "status": "completed"}, {"content": "Fix", "status": "pending", "Why": WHY}]
    },
}
TABLES = {
    "jira-csv": f'Summary,Issue Type,Status,Comment,Comment\nOld,Task,Done,,\nFix,Task,To Do,"{WHY}",Again',
    "asana-csv": f'Task ID,Completed At,Name,Notes\n1,2024-02-01,Old,\n2,,Fix,"{WHY}"',
    "sheet": f'Task, Done?, Due date\nOld, x, today\nFix, , "{WHY}"',
}


@pytest.mark.parametrize("text", [*map(json.dumps, EXPORTS.values()), *TABLES.values()], ids=[*EXPORTS, *TABLES])
def test_an_open_record_is_a_task_with_all_its_text(text):
    found = read(text, "export")
    (task,) = found.tasks
    assert (found.format, task.title, len(found.ticked), found.warnings) == ("list", "Fix", 1, ())
    assert WHY in task.text
    (again,) = read(json.dumps({"tasks": [{"n": 1, "title": task.title, "text": task.text, "after": []}]}), "x").tasks
    assert (again.title, again.text) == (task.title, task.text)


def test_arrays_strings_and_objects_may_follow_each_other():
    found = read('[{"title": "A", "body": null},\n "B"]\n{"text": "C\\nmore"}\n\n{\n"text": "D"\n}\n[]')
    assert [*order(found)] == ["A", "B", "C", "D"]
    assert read("[]").tasks == read('{"issues": []}').tasks == read("id,task,owner\n").tasks == []


def test_an_unknown_status_is_left_out_and_named():
    found = read("title,status\nA,Waiting for QA\nB,")
    assert ([*order(found)], len(found.ticked)) == (["B"], 1)
    assert "line 2 (Waiting for QA)" in found.warnings[0]


def test_only_the_title_body_and_text_make_a_key():
    record = {"title": "Fix a", "body": "and b."}
    texts = [json.dumps(record | more) for more in ({}, {"description": "c", "url": "d"}, {"state": "closed"})]
    assert [keys(read(text)) for text in texts] == [keys(read("Fix a and b."))] * 3
    gitlab = {"id": 1, "issue_type": "issue", "title": "A", "description": "a"}
    assert keys(read(json.dumps(gitlab | {"iid": 1}))) == keys(read(json.dumps(gitlab)))
    assert keys(read(json.dumps(gitlab), as_list=True)) == keys(read("A"))


@pytest.mark.parametrize(
    ("plain", "saved"),
    [
        (
            'title,notes,owner\nA,"a,\n- b",me\nB,,',
            'sep=;\nNight;;\n;;\nTITLE;Notes;Owner\nA;"a,\n- b";me\n;;\nB;;\n;;\n',
        ),
        ('title,notes\nA,"a, b; c"', "# Exported\nNight, or later\n\n\ttitle\tnotes\n\n\tA\ta, b; c\n"),
        ("Fix a, b\nFix c", 'Night\n\nTitle\n"Fix a, b"\n\nFix c\n'),
    ],
)
def test_a_spreadsheet_does_not_change_the_tasks(plain, saved):
    assert read(saved).tasks == read(plain).tasks
    assert is_table(saved)


@pytest.mark.parametrize(
    "text",
    [
        "Fix a, b\nFix c, d",
        "Fix the title, description\nFix the task, too",
        "Fix a\nTitle, owner\nFix b, c",
        "Title, owner\n\n- Fix a, b\n- Fix c, d",
        "# Night\n| title | owner |\n|---|---|\n| A | me |",
        "tasks:\n  - title: [a,b]\n  - title: [c,d]",
    ],
)
def test_other_text_is_no_list_of_records(text):
    assert (read_data(text, "", None, as_list=False), is_table(text)) == (None, False)


@pytest.mark.parametrize(
    ("text", "line", "cause"),
    [
        ('id,task\n1,"A\nand B"\n2,"C\n3,D', 4, "CSV"),
        ("task,status\nFix a, b,done", 2, "more cells"),
        ('[{"text": "A"}\n{"text": "B"}]', 2, "JSON"),
        ('{"text": "A"}\n{"owner": "B"}', 2, "title"),
        ('[{"text": "\\ud800"}]', 1, "text"),
    ],
)
def test_a_refusal_names_its_line_and_cause(text, line, cause):
    with pytest.raises(TaskFileError, match=cause) as caught:
        read(text)
    assert caught.value.line == line


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("Night\n\nid;owner\n1;me", "line 3 starts a table without a column of titles"),
        ('{"name": "app", "description": "An app", "authors": [{"name": "Al"}], "files": []}', "JSON"),
        ('[{"name": "Al", "age": 3}, {"name": "Bo"}]', "JSON"),
    ],
)
def test_data_without_titles_is_one_task_and_no_list(text, cause):
    found = read(text)
    assert (found.format, len(found.tasks), cause in found.reason) == ("document", 1, True)
    with pytest.raises(TaskFileError, match=cause):
        read(text, as_list=True)


@pytest.mark.parametrize(
    "text",
    [
        "✓,Date,Task\nTRUE,7/9,B\nFALSE,7/9,A\nFALSE,,",
        "Title,Night,\nOwner,me,\n,,\nTask,Owner,Status\nA,me,Planned\nB,me,Done",
        "Name,Action item,Progress\nme,A,50%\nme,B,100%",
        '[{"title": "A", "state": "opened", "closed_at": "2026-02-03"}, {"title": "B", "closed_at": "2026-02-03"}]',
        '{"tasks": [{"title": "A", "details": "a"}, {"title": "B", "details": "b", "done": true}]}',
    ],
)
def test_only_the_open_record_is_a_task(text):
    found = read(text)
    assert ([task.title for task in found.tasks], found.finished, found.warnings) == (["A"], 1, ())


def test_the_text_beside_a_list_reaches_its_tasks():
    (task,) = read('{"rules": ["Keep the API"], "tasks": [{"title": "A"}]}').tasks
    assert "Keep the API" in task.text
    assert read('{"todo": [{"title": "A"}], "done": [{"title": "B"}]}').format == "document"


def test_a_sheet_has_an_order_and_no_task_for_an_epic():
    found = read('Task ID,Type,Title,Depends on\n1,Epic,Shop,\n2,Task,Page,"3, Tax"\n3,Task,Table,None\n4,Bug,Tax,')
    assert [(task.title, len(task.after)) for task in found.tasks] == [("Table", 0), ("Tax", 0), ("Page", 2)]
    assert ["line 2 (Epic)" in warning for warning in found.warnings] == [True]


def test_other_fields_are_cut_to_fit():
    (task,) = read(json.dumps({"title": "A", "log": "a" * MAX_TEXT})).tasks
    assert len(task.text) == MAX_TEXT


@pytest.mark.parametrize(("start", "record"), [("[", '{"text":"a"},'), ("title,owner\n", "a,b\n")], ids=["json", "csv"])
def test_a_file_past_the_limits_is_refused_in_bounded_memory(start, record):
    text = start + record * 200_000
    tracemalloc.start()
    try:
        with pytest.raises(TaskFileError) as raised:
            read_data(text, "", None, as_list=False)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert raised.value.line == 0
    assert peak < 16 * 2**20
