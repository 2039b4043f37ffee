"""Read a list of records that no planning tool's rules apply to, such as a tracker's export or a sheet."""

import textwrap
from collections.abc import Iterator

from fleettrio.runs.reading.graph import Reading, plan_item, warning
from fleettrio.runs.reading.records.arranging import arrange, left_out, with_parents
from fleettrio.runs.reading.records.doubts import check_names
from fleettrio.runs.reading.records.fields import Field, Meaning, compact, meaning_of, plain, spaced
from fleettrio.runs.reading.records.holders import TaskList
from fleettrio.runs.reading.records.record import NOT_TEXT, Record
from fleettrio.runs.reading.records.states import has_state
from fleettrio.runs.reading.records.tasks import Task, collect, normalise, part_fields, task_fields, title_fields
from fleettrio.runs.reading.records.tools import restated
from fleettrio.runs.reading.records.trackers import tracker_words
from fleettrio.runs.reading.task_file import Item, TaskFileError, Unclear
from fleettrio.schema.runs import MAX_TEXT

_STATES = (Meaning.STATUS, Meaning.PROGRESS, Meaning.CATEGORY, Meaning.DONE)


def read_list(source: TaskList, path: str, *, as_list: bool) -> Reading:
    """Return a task for each open record. With `as_list`, they are independent, whatever their fields say."""
    tasks = collect(_task(record, as_list=as_list) for record in restated(source.records))
    if not as_list and tasks and all(task.item.text.lstrip("#").isdecimal() for task in tasks):
        raise Unclear(0, "its records have only numbers for titles", "give each task a title")
    if not as_list and not source.is_sequence and any(map(_has_ordered_tasks, tasks)):
        tasks = _opened(tasks)
    has_links = any(task.has_dependencies for task in tasks)
    has_repeated_ids = len({task.id for task in tasks}) < len(tasks)
    if as_list or (has_repeated_ids and not has_links):
        for task in tasks:
            task.id = ""
    outside, warnings = ([], []) if as_list else arrange(tasks, source)
    by_id = {task.id: task for task in tasks}
    remarks = source.remarks
    for task in tasks:
        if task.state == "open":
            task.item = _item(task, [remarks, with_parents(task, by_id)], path)
    for task in tasks:
        task.title = task.item.title
    return Reading("list", [*tasks, *outside], left_out(tasks) + warnings + _without_parents(tasks))


def _without_parents(tasks: list[Task]) -> list[str]:
    """Return a warning about the open subtasks whose parents the export does not name."""
    subtasks = (task for task in tasks if task.state == "open" and compact(task.kind) == "subtask")
    orphans = [task.title for task in subtasks if not (task.parents or task.fields.of(Meaning.PARENT))]
    return warning("these subtasks may run beside their parents, because the file has no field for those:", orphans)


def _has_ordered_tasks(group: Task) -> bool:
    """Return whether the tasks inside a record declare their order, which may lead back and forth between groups."""
    parts = group.parts if task_fields(group.fields) else []
    return any(_has_ordered_tasks(part) or part.has_dependencies for part in parts)


def _opened(groups: list[Task]) -> list[Task]:
    """Return each group, followed by the tasks inside it as its children. Raises `Unclear`."""
    tasks = collect(each for n, group in enumerate(groups, 1) for each in _with_children(group, f"group {n}"))
    ids = [task.id for task in tasks]
    if len({*ids}) < len(ids):
        raise Unclear(0, "its groups of tasks repeat each other's ids", "give each task its own id")
    return tasks


def _with_children(task: Task, name: str) -> Iterator[Task]:
    task.id = task.id or name
    yield task
    if not task_fields(task.fields):
        return
    task.is_group = True
    task.words = f"group {task.words}"  # its key must not be that of the task that it is without an order
    task.links = [link for link in task.links if link.meaning not in (Meaning.SUBTASKS, Meaning.TASKS)]
    parts, task.parts = task.parts, []
    for n, part in enumerate(parts, 1):
        child = _task(part.record, as_list=False)
        child.parents = [task.id]
        if task.state == "finished" and not has_state(child.fields):
            child.state = "finished"
        yield from _with_children(child, f"{name}.{n}")


def _task(record: Record, *, as_list: bool) -> Task:
    task = normalise(record, is_lenient=as_list)
    own = _own_text({"title": task.title} | {compact(key): value for key, value in task.fields.of(Meaning.BODY)})
    text = "\n\n".join(filter(None, [own, *(field.text for field in task.fields.of(Meaning.DETAILS))]))
    if not text and not as_list:
        check_names(task)
    if not text and task.parts:
        raise Unclear(record.line, "starts a group of tasks that has no title", "give it one")
    if not text or NOT_TEXT.search(text):
        raise TaskFileError(record.line, "has no valid text or title", "give each task a title")
    task.item = Item(record.line, text)
    task.words = Item(record.line, _own_text(record) or own or text).words
    if "iid" in record and "issue_type" in record and not as_list:  # stored runs have these keys for GitLab's issues
        task.words = tracker_words(task)
    return task


def _own_text(fields: dict[str, object]) -> str:
    """Return the `title`, `body` and `text` of a record, which identify it."""
    title, body, text = (plain(fields.get(key)).strip() for key in ("title", "body", "text"))
    is_repeated = not body and " ".join(text.split()).startswith(" ".join(title.removesuffix("…").split()))
    return text if is_repeated else "\n\n".join(filter(None, (title, body, text)))  # `--dry-run` repeats the title


def _item(task: Task, shared: list[str], path: str) -> Item:
    """Return an open record with its parts, and with its other fields as context."""
    text = task.item.text
    if checklist := _checklist(task):
        text += f"\n\nSubtasks:\n{checklist}"
    context = "\n".join(filter(None, [*_lines(_other_fields(task)), *shared]))
    text, context = (NOT_TEXT.sub("\ufffd", each) for each in (text, context))
    return plan_item(task.line, text, context, path if len(text + context) > MAX_TEXT else "")


def _other_fields(task: Task) -> list[Field]:
    fields = task.fields
    used = [*title_fields(fields), *fields.of(Meaning.BODY, Meaning.DETAILS, *_STATES), *part_fields(fields)]
    keys = {"n", "after", *(field.key for field in used)}
    return [field for field in fields.all if field.key not in keys]


def _lines(fields: list[Field]) -> list[str]:
    texts = ((each.key, each.label if meaning_of(each.key) is Meaning.KIND else each.text) for each in fields)
    return [f"{spaced(key)}: {text}" for key, text in texts if text]


def _checklist(task: Task) -> str:
    items = []
    for part in task.parts:
        texts = [part.title, *(field.text for field in part.fields.of(Meaning.BODY, Meaning.DETAILS))]
        texts = [*filter(None, texts)]
        if part.state == "finished":
            items.append(f"- [x] {''.join(texts[:1])}")
            continue
        if part.state != "open":
            texts.append(f"{spaced(part.status.field)}: {part.status.word}")
        if text := "\n".join(filter(None, [*texts, *_lines(_other_fields(part)), _checklist(part)])):
            items.append("- [ ] " + textwrap.indent(text, "  ").lstrip())
    return "\n".join(items)
