"""The title, state, order and parent of a record are read by the same rules in every format, or not at all."""

import csv
import io
import json

import pytest

from fleettrio.cli.runs import reading
from fleettrio.runs.laptop.plan_file import Place
from fleettrio.runs.reading.task_file import TaskFileError
from tests.support.plan_files import keys, order, read

IN_ORDER = {"Table": [], "Page": [1]}
INDEPENDENT = {"Table": [], "Page": []}


def table(*records):
    text = io.StringIO()
    writer = csv.DictWriter(text, [*{key: None for record in records for key in record}])
    writer.writeheader()
    writer.writerows(records)
    return text.getvalue()


def array(*records):
    return json.dumps(records)


def under(key, *records, **beside):
    return json.dumps({key: records, **beside})


LAYOUTS = {
    "csv": table,
    "array": array,
    "taskmaster": lambda *records: under("tasks", *({"details": "d"} | each for each in records)),
    "beads": lambda *records: array(*({"issue_type": "task"} | each for each in records)),
    "ralph": lambda *records: under("userStories", *({"dependsOn": []} | each for each in records)),
}


@pytest.fixture(params=LAYOUTS)
def layout(request):
    return LAYOUTS[request.param]


def pair(first=None, second=None):
    """Return two records, of which the later one stands first."""
    return {"id": "t-2", "title": "Page"} | (second or {}), {"id": "t-1", "title": "Table"} | (first or {})


def test_each_format_knows_each_name_for_an_order(layout):
    for name in ("blockedBy", "Depends On", "DEPENDS_ON", "predecessors"):
        assert order(read(layout(*pair(second={name: "t-1"})))) == IN_ORDER
    assert order(read(layout(*pair(first={"Blocks": "Page"})))) == IN_ORDER
    assert order(read(layout(*pair({"step": 9}, {"step": 10})))) == IN_ORDER


def test_each_format_knows_each_name_for_a_state(layout):
    for state in ({"State": "✅ Done"}, {"is_completed": True}, {"Closed At": "2026-02-03"}, {"Column": "Done"}):
        found = read(layout(*pair(first=state)))
        assert ([*order(found)], found.finished) == (["Page"], 1)


def test_a_parent_follows_its_children(layout):
    found = read(layout(*pair({"Parent ID": "t-2"}, {"description": "For the shop"})))
    assert order(found) == IN_ORDER
    assert "For the shop" in found.tasks[0].text


def test_an_unknown_state_is_refused_with_its_field(layout):
    with pytest.raises(TaskFileError, match="'Status' is 'Baked'") as caught:
        read(layout(*pair(first={"Status": "Baked"})))
    assert "--as-list" in caught.value.hint


@pytest.mark.parametrize(
    "field",
    [{"dependencies": "all of the above"}, {"Must come after": "the rest"}, {"upon": "t-1"}, {"État": "Fini"}],
    ids=lambda field: next(iter(field)),
)
def test_a_field_that_cannot_be_read_makes_one_document(layout, field):
    found = read(layout(*pair(second=field)))
    assert (found.format, repr(next(iter(field))) in found.reason) == ("document", True)


def test_a_subject_or_a_name_is_the_title_and_leaves_the_key_to_the_description():
    first = {"id": "a", "name": "Table", "description": "One", "status": "pending"}
    second = {"id": "b", "subject": "Page", "description": "Two", "dependencies": [{"taskId": "a"}]}
    found = read(under("tasks", first, second))
    assert (found.format, order(found)) == ("taskmaster", IN_ORDER)
    assert keys(found) == keys(read(under("tasks", {"description": "One", "status": ""}, {"description": "Two"})))


@pytest.mark.parametrize(
    "text",
    [
        under("steps", {"step": 2, "task": "Page"}, {"step": 1, "task": "Table"}, title="The shop"),
        under("steps", "Table", "Page"),
        under("plan", {"step": "Table", "status": "in_progress"}, {"step": "Page", "status": "pending"}),
        under("tasks", {"title": "Table"}, {"title": "Page"}, mode="sequential"),
        array({"title": "Table", "parallel": False}, {"title": "Page", "parallel": False}),
        array({"id": "step-2", "title": "Page"}, {"id": "step-1", "title": "Table"}),
        array({"id": 0, "title": "Table"}, {"id": 1, "title": "Page", "deps": [0]}),
        "Title,Phase\nTable,Storage\nPage,Screens",
        "Title,Labels\nPage,web;phase-2\nTable,phase: 1",
        array(*pair({"labels": [{"name": "sprint 1"}]}, {"labels": [{"name": "web"}, {"name": "sprint 2"}]})),
        "Title,Milestone,Needs\nPage,Pilot,Table\nTable,MVP,",
        "Title,Sprint\nPage,Shop Sprint 10\nTable,Shop Sprint 9",
        array(*pair({"milestone": {"title": "v1.9", "number": 2}}, {"milestone": {"title": "v1.10", "number": 1}})),
        "No,Task,Prerequisites\n1.0,Table,n/a\n2.0,Page,Task 1",
        "WBS,Task\n1,Page\n1.1,Table",
        "Title,Type,Epic\nPhase 2,Epic,\nPhase 1,Epic,\nPage,Task,Phase 2\nTable,Task,Phase 1",
        "ID,Title,Type,Parent,Blocked by\n1,Screens,Epic,,2\n2,Storage,Epic,,\n3,Page,Task,1,\n4,Table,Task,2,",
    ],
)
def test_a_stated_order_is_kept(text):
    assert order(read(text)) == IN_ORDER


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("Title,Phase\nA,1\nC,2\nB,1", {"A": [], "B": [], "C": [1, 2]}),
        ("ID,Title,Phase,Needs\n1,A,1,\n2,B,1,1\n3,C,2,", {"A": [], "B": [1], "C": [1, 2]}),
        ("ID,Title,Phase,Needs\n1,A,1,\n2,B,1,\n3,C,2,1", {"A": [], "B": [], "C": [1]}),
        ("ID,Title,Phase,Needs\n1,A,1,2\n2,B,2,", {"B": [], "A": [1]}),
        ("Title,Phase,Needs\nA,1,\nB,1,\nC,2,Phase 1\nD,2,A", {"A": [], "B": [], "C": [1, 2], "D": [1]}),
        ("Title,Step,Status\nA,1,\nB,2,Done\nC,3,", {"A": [], "C": [1]}),
        ("Title,Phase,Parent\nA,1,\nB,1,A\nC,2,", {"B": [], "A": [1], "C": [1, 2]}),
        ("ID,Title,Parent,Needs\n1,A,,\n2,B,1,1\n3,C,1,", {"A": [], "B": [1], "C": [1]}),
        ("Title,Sprint\nC,Backlog\nB,1\nA,0", {"A": [], "B": [1], "C": [2]}),
        ("Title,Iteration Path\nC,Shop2\nB,Shop2\\Sprint 1\nA,Shop2\\Sprint 0", {"A": [], "B": [1], "C": [2]}),
        ("Title,Sprint,Status\nA,1,\nB,1,In review\nC,2,", {"A": [], "C": [1]}),
        ("Title,Type,Parent,Sprint\nE,Epic,,2\nB,Task,E,\nA,Task,E,1", {"A": [], "B": [1]}),
        ("Title,Phase,Sprint\nB,2,1\nA,1,2", {"A": [], "B": [1]}),
        ("Title\nC\nStory 1.1 B\nStory 0.2 A", {"Story 0.2 A": [], "Story 1.1 B": [1], "C": [2]}),
        ("Title\nM1: B\nM1: C\nM0: A", {"M0: A": [], "M1: B": [1], "M1: C": [1]}),
        ("Title\nMonth 2 - B\nMonth 1 - A", {"Month 1 - A": [], "Month 2 - B": [1]}),
        ("Title\nAdd 2 pages\nAdd 1 test", {"Add 2 pages": [], "Add 1 test": []}),
        ("Title,After\nM2: B,\nM1: A,", {"M2: B": [], "M1: A": []}),
        ("Title\nD2-1 C\nD1-10 B\nD1-9 A", {"D1-9 A": [], "D1-10 B": [1], "D2-1 C": [2]}),
        ("Title,Priority\nB,2\nA,1\nC,3\nD,4", {"A": [], "B": [1], "C": [2], "D": [3]}),
        ("Title,Priority\nA,1\nB,2\nC,2\nD,4", {"A": [], "B": [], "C": [], "D": []}),
        ("Title,Status,Needs\nA,,\nB,Blocked by access,A\nC,Blocked by dependencies,A", {"A": [], "C": [1]}),
        ("Title\nP2: B\nP1: A", {"P2: B": [], "P1: A": []}),
        ("Title\nStep 2: B\nC\nStep 1: A", {"C": [], "Step 1: A": [], "Step 2: B": [2]}),
        (
            under("steps", {"id": 1, "title": "A"}, {"title": "B", "needs": [1]}, {"title": "C"}),
            {"A": [], "B": [1], "C": [2]},
        ),
    ],
)
def test_positions_dependencies_and_parents_combine(text, expected):
    assert order(read(text)) == expected


def phase(title, *tasks):
    return {"title": title, "tasks": tasks}


PHASES = (
    phase("Storage", {"title": "Add the table", "status": "done"}),
    phase("Screens", {"title": "Add the list", "status": "done"}, {"title": "Add the page", "status": "todo"}),
    phase("Reports", {"title": "Add the report", "status": "todo"}),
)


def test_a_phase_is_one_step_with_its_tasks():
    found = read(under("phases", *PHASES))
    assert (order(found), found.finished) == ({"Screens": [], "Reports": [1]}, 1)
    assert "- [x] Add the list\n- [ ] Add the page" in found.tasks[0].text


def test_tasks_that_declare_their_order_are_taken_out_of_their_groups():
    page, first = pair(second={"deps": ["t-1"]})
    found = read(under("epics", phase("Screens", page), phase("Storage", first)))
    assert order(found) == IN_ORDER
    assert keys(found).isdisjoint(keys(read("Screens\nStorage")))


@pytest.mark.parametrize(
    "text",
    [
        "Title,Type,State,Parent\nShop,Feature,New,\nTable,Task,New,Shop\nPage,Task,New,Shop",
        "Title,Work Item Type\nShop,Epic\nTable,Task\nPage,Feature",
        'Title,Labels,Parent\nShop,"epic,web",\nTable,web,Shop\nPage,,Shop',
        "External ID,Type,Summary,Parent External ID\nF1,Feature,Shop,\nS1,Story,Table,F1\nS2,Story,Page,F1",
        "Work Item Type,Title 1,Title 2\nFeature,Shop,\nTask,,Table\nTask,,Page",
    ],
)
def test_a_group_is_named_and_not_sent(text):
    found = read(text)
    assert order(found) == INDEPENDENT
    assert ["Shop in line 2" in warning for warning in found.warnings] == [True]


def test_the_children_of_a_deferred_record_are_left_out():
    found = read("Title,Status,Parent\nShop,On hold,\nBasket,,Shop\nTable,,")
    assert ([*order(found)], len(found.warnings)) == (["Table"], 2)


def test_one_record_is_not_split_into_its_checks():
    text = under("verification_steps", {"description": "Open it"}, {"description": "Buy"}, title="Page")
    assert order(read(text)) == {"Page": []}


def test_a_subtask_without_a_field_for_its_parent_is_named():
    assert "Table" in read("Summary,Issue Type\nPage,Story\nTable,Sub-task").warnings[0]


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("Résumé,État,Description\nAjouter l'export,À faire,En CSV\nCorriger,Terminé,", "column of titles"),
        ("Area,Description\nTax,It rounds", "column of titles"),
        ("Title,Estado\nA,Pendiente\nB,Listo", "'Estado'"),
        ("Title,Result\nA,\nB,Fixed", "'Result'"),
        ("Title,Shipped\nA,no\nB,yes", "'Shipped'"),
        (array(*pair(first={"built": True})), "'built'"),
        ("Title,Migrated\nA,no\nB,yes", "'Migrated'"),
        ("Title,Dev status\nA,\nB,Baked", "'Dev status'"),
        ("Title,Phase\nA,1\nB,2\nC,", "'phase'"),
        ("Title,Phase\nA,Core\nB,Screens\nC,Core", "'phase'"),
        ("Title,Type\nPhase 1,Epic\nA,Task\nPhase 2,Epic\nB,Task", "phase or step"),
        ("Title,Milestone\nA,MVP\nB,v2\nC,v3", "'MVP'"),
        ("Title,Milestone\nA,MVP\nB,Pilot", "'MVP'"),
        ("Title,Release\nA,Q4 2026\nB,Q1 2027", "'Release'"),
        ("Title,Labels\nA,web;status:todo\nB,web;status:done", "'status:done'"),
        ("Title,Labels\nShop,epic\nTable,web", "an epic"),
        ("Title,Labels\nA,User Story\na,Task\nB,User Story\nb,Task", "a story"),
        ("Title\nEpic: Shop\nTable", "an epic"),
        ("Number,Title,Body\n1,A,\n2,B,**Depends on:** #1", "'Body'"),
        ("Title,Body\nA,\nB,It builds on #1", "'Body'"),
        ("Title,Notes\nAB-1 Table,\nAB-2 Page,Blocked by AB-1.", "'Notes'"),
        ("Title,Notes\nAdd the table,\nAdd the page,Requires: Add the table", "'Notes'"),
        ("ID,Task,Depends on\n1,A,\n2,B,\n3,C,1-2", "'Depends on'"),
        (array({"title": "A"}, {"title": "B", "deps": [0]}), "'deps'"),
        (array(*pair(second={"deps": [{"id": "t-1", "type": "start-to-start"}]})), "'deps'"),
        (array(*pair(second={"meta": {"needs": ["t-1"]}})), "'meta'"),
        (array(*pair(second={"meta": {"status": "done"}})), "'meta'"),
        (array(*PHASES), "'tasks'"),
        (array({"title": "A", "work": [{"title": "a"}]}, {"title": "B"}), "'work'"),
        (under("tasks", *pair(), links=[{"from": "t-1", "to": "t-2"}]), "'links'"),
        (under("tasks", *pair(), completed=["t-1"]), "'completed'"),
        (under("tasks", {"title": "A", "status": "open"}, bugs=[{"title": "B"}]), "'bugs'"),
        (json.dumps({"one": phase("A", {"title": "a"}), "two": phase("B", {"title": "b"})}), "'two'"),
        (under("completed", *pair(), pending=["Report"]), "not one list"),
        (under("risks", *pair()), "not one list"),
        (under("tasks", {"issue": 1}, {"issue": 2}), "numbers"),
        ('{"tasks": [{"title": "A"}], "tasks": [{"title": "B"}]}', "'tasks'"),
    ],
)
def test_what_may_hide_an_order_or_a_state_is_one_document(text, cause):
    found = read(text)
    assert (found.format, len(found.tasks)) == ("document", 1)
    assert cause in found.reason


@pytest.mark.parametrize(
    "state", [{"status": 2}, {"status": "N/A"}, {"progress": 1}, {"done": "It listens on port 3000"}]
)
def test_a_value_with_several_meanings_is_no_state(state):
    with pytest.raises(TaskFileError, match="no known state"):
        read(array(*pair(first=state)))


def test_as_list_ignores_the_order_and_leaves_an_unknown_state_out():
    found = read("Title,Status,Needs\nTable,,\nPage,,everything\nReport,Baked,", as_list=True)
    assert order(found) == INDEPENDENT
    assert "line 4 (Baked)" in found.warnings[0]


@pytest.mark.parametrize(("status", "titles"), [("done", ["A"]), ("cancelled", [])])
def test_a_story_that_does_not_pass_is_open_unless_it_is_withdrawn(status, titles):
    assert [*order(read(array({"title": "A", "passes": False, "status": status})))] == titles


def jira(key, title, status="To Do", category="new", **fields):
    status = {"name": status, "statusCategory": {"key": category}}
    return {"key": key, "fields": {"summary": title, "status": status, "progress": {"percent": 50}, **fields}}


def azure(number, title, **more):
    return {"id": number, "fields": {"System.Title": title, "System.State": "New"}, **more}


BLOCKS = {"name": "Blocks", "inward": "is blocked by", "outward": "blocks"}
EXPORTS = {
    "jira-links": under(
        "issues",
        jira("AB-2", "Page", "Baking", issuelinks=[{"type": BLOCKS, "inwardIssue": {"key": "AB-1"}}]),
        jira("AB-1", "Table"),
        jira("AB-3", "Old", "Baked", "done"),
    ),
    "jira-subtasks": under("issues", jira("AB-2", "Page", subtasks=[jira("AB-1", "Table")]), jira("AB-1", "Table")),
    "jira-csv": "Summary,Issue key,Status,Status Category,Inward issue link (Blocks),Outward issue link (Relates)\n"
    "Page,AB-2,Baking,In Progress,AB-1,\nTable,AB-1,To Do,To Do,,AB-2",
    "linear": under(
        "nodes", *pair(first={"relations": {"nodes": [{"type": "blocks", "relatedIssue": {"id": "t-2"}}]}})
    ),
    "azure": under(
        "value",
        azure(2, "Page", relations=[{"rel": "System.LinkTypes.Dependency-Reverse", "url": "items/1"}]),
        azure(1, "Table"),
    ),
    "asana": "Task ID,Completed At,Name,Section/Column,Blocked By (Dependencies)\n12,,Page,Soon,11\n11,,Table,Soon,",
    "todoist": "TYPE,CONTENT,INDENT\nmeta,view_style=list,\nsection,Soon,\ntask,Page,1\nnote,Be careful,\ntask,Table,2",
}


@pytest.mark.parametrize("text", EXPORTS.values(), ids=EXPORTS)
def test_an_export_keeps_its_links(text):
    found = read(text)
    assert (order(found), found.warnings) == (IN_ORDER, ())


@pytest.mark.parametrize(
    "text",
    [
        "Issue ID,Title,State,Weight,Epic ID\n1,Table,Open,2,2\n2,Page,Open,1,",
        "ID,Title,Related to,Blocked reason,Definition of done\nA-1,Table,A-2,None,Done\nA-2,Page,A-1,,",
        array(*({"content": title, "project_id": "7", "order": 9 - n} for n, title in enumerate(INDEPENDENT))),
        array(*({"title": title, "milestone": {"title": "1.0", "state": "closed"}} for title in INDEPENDENT)),
        "Number,Title,State,Body\n1,Old,closed,\n2,Table,open,After #1\n3,Page,open,See #2. It depends on #9.",
    ],
    ids=["gitlab", "sheet", "todoist", "gh", "mentions"],
)
def test_the_usual_fields_of_an_export_state_no_order(text):
    found = read(text)
    assert (order(found), found.warnings) == (INDEPENDENT, ())


def test_a_card_has_its_checklist_and_the_state_of_its_column():
    columns = [{"id": "a", "name": "To Do", "closed": False}, {"id": "b", "name": "Spring", "closed": True}]
    cards = [{"id": "1", "name": "Page", "idList": "a"}, {"id": "2", "name": "Old", "idList": "b"}]
    items = [{"name": "Header", "state": "complete"}, {"name": "Footer", "state": "incomplete"}]
    (task,) = read(under("cards", *cards, lists=columns, checklists=[{"idCard": "1", "checkItems": items}])).tasks
    assert "- [x] Header\n- [ ] Footer" in task.text


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("Summary,Status\nAdd the table,Done", "every task in plan is finished"),
        ("- [x] Add the table", "every task in plan is finished"),
        ("Summary,Status\nAdd the table,Done\nAdd the page,Deferred", "plan has no open task"),
        ("Summary,Status\n", "plan has no task"),
    ],
)
def test_a_file_without_work_says_why(text, problem):
    with pytest.raises(TaskFileError, match=problem) as caught:
        reading.read("plan", text.encode(), Place(), as_list=False, in_order=False)
    assert '"- "' not in caught.value.hint
