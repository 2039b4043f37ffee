"""Notice what may state an order, a parent or a state, although no rule reads it. Functions raise `Unclear`.

A file with such a field is given to one agent, who can read it.
"""

import re
from collections import defaultdict
from collections.abc import Iterator

from fleettrio._util.answers import shorten
from fleettrio.runs.reading.records.fields import Field, Meaning, compact, is_filled, meaning_of, spaced, unwrapped
from fleettrio.runs.reading.records.links import Index, unreadable
from fleettrio.runs.reading.records.record import Record
from fleettrio.runs.reading.records.states import Progress, has_state, progress_of, says_done
from fleettrio.runs.reading.records.tasks import Task, scalar
from fleettrio.runs.reading.task_file import Unclear

_FOREIGN = re.compile(
    r"titre|titulo|titolo|titel|tytul|resumen|resumo|zusammenfassung|tache|tarea|tarefa|aufgabe|judul"
    r"|estado|estatus|etat|statut|stato|zustand|situacao|durum|stav|erledigt|fertig|hecho|completad[oa]|feito"
    r"|concluid[oa]|terminad[oa]|termine|fait|klaar|selesai"
    r"|dependencias?|dependances?|dependede|dipendenze|abhaengig\w*|vorgaenger|predecesoras?|bloquead[oa]por"
    r"|orden|ordem|ordre|ordine|reihenfolge|fase|etapa|etape|paso|passo|schritt|padre"
)
"""Names for a title, a state or an order in other languages, as far as their letters do not give them away."""
_ORDER = re.compile(
    r"depend|prereq|predecess|successor|preced|\b(?:deps?|block(?:ed|ers?|ing)|after|before|waits?|waiting|follows"
    r"|upstream|downstream|order|sequence|waves?|gantt|critical path|(?:requires|needs) (?:task|step|id)s?)\b"
)
_RELATION = re.compile(r"\b(?:parents?|child|children|belongs|requires|needs|next|prev|previous)\b")
"""Words that state a parent or an order if the field has the ids of records."""
_STATE = re.compile(r"\b(?:status|state|done|completed?|completion|finished|progress)\b")
_PARTICIPLE = re.compile(r"(?:\w+ )?(?!required|needed|enabled|recommended)(?:\w+ed|built|written|made|met|live)")
"""The name of a tick for something that has happened, such as "built" or "is tested"."""
_REMARK = re.compile(
    r".*\b(?:count|reasons?|notes?|summary|criteria|when|definition|signal|promise|target|estimated?|expected)\b.*"
    r"|(?:sort|display|child|day|sub issue sort|external|package|npm|python|library|tech\w*) (?:order|dependencies)"
)
"""Names that have one of the words above, and only describe something."""
_MENTION = re.compile(
    r"relate|see also|parallel|conflict|duplicate|refer|link|mention|source|origin|supersede|label|tag"
)
_ELSEWHERE = re.compile(
    r".*\b(?:milestones?|comments?|projects?|sprints?|cycle|assignees?|author|user|attachments?|references?|links?"
    r"|sources?|resources?|docs|files|requests?|criteria|risks?|history|memberships)\b.*"
)
"""The fields that are about other things, which have titles and states of their own."""
_FOREIGN_DONE = re.compile(
    r"erledigt|fertig|abgeschlossen|hech[oa]|feit[oa]|completad[oa]|conclu[ií]d[oa]|terminad[oa]|termin[ée]e?|fait|fatto"
    r"|klaar|selesai|готово|выполнено|сделано|已?完成|完了|완료"
)
_GRAPH = re.compile(r"\b(?:phases?|stages?|edges|graph|dag|flow|batches|execution|schedule)\b")
_TYPED_LINK = re.compile(r"(?i)blocks|blocked.?by|depends|dependency|predecessor|successor")
_WAITS = re.compile(
    r"(?i)\b(?:depends?(?: (?:up)?on)?|dependent on|dependenc(?:y|ies)|deps|blocked (?:by|on)|blocks|builds on"
    r"|prerequisites?|requires|needs|after)\b[\s:*_>-]*(.{1,200})"
)
"""The words of an order in a text, and what follows them."""
_REFERENCE = re.compile(r"#\d+|(?i:task|issue|story) \d+|\b[A-Za-z][\w.-]{0,40}\d[a-z]?\b")
_STATES = (Meaning.STATUS, Meaning.PROGRESS, Meaning.DONE)


def check_names(task: Task) -> None:
    """Refuse to guess what a field in another language says."""
    for key, value in task.fields.of(Meaning.OTHER):
        has_other_letters = any(letter.isalpha() and not letter.isascii() for letter in key)
        is_foreign = _FOREIGN.fullmatch(compact(key)) or (has_other_letters and not key.startswith("Custom field"))
        if is_foreign and is_filled(value):
            raise unreadable(task.line, key, "a name that is not English, and may state an order or a state")


def check_fields(tasks: list[Task], index: Index, *, is_ordered: bool) -> None:
    """Check the unknown fields of the open records. If the file `is_ordered`, a known field has said how."""
    columns = defaultdict[str, list[tuple[Task, object]]](list)
    for task in tasks:
        if task.state != "open":
            continue
        check_names(task)
        if not has_state(task.fields):
            _check_stateless(task)
        for field in task.fields.of(Meaning.OTHER, Meaning.SPRINT, Meaning.LABELS):
            if not is_ordered and _holds_order(field.value):
                raise unreadable(task.line, field.key, "what may be an order")
            if not is_ordered and not task.position and len(tasks) > 1 and _holds_tasks(field):
                raise unreadable(task.line, field.key, "what may be further tasks")
            if _says_something(field.value) and not _REMARK.fullmatch(spaced(field.key)):
                columns[field.key].append((task, field.value))
    for key, cells in columns.items():
        name, line = spaced(key), cells[0][0].line
        if _ORDER.search(name) and not is_ordered:
            raise unreadable(line, key, "what may be an order")
        if not all(_names_others(task, value, index) for task, value in cells):
            continue
        # A single number, such as a priority, equals an id by chance.
        is_chance = all(re.fullmatch(r"[\d.]+", scalar(value)) for _, value in cells)
        is_harmless = is_ordered or is_chance or _MENTION.search(name)
        if _ORDER.search(name) or _RELATION.search(name) or not is_harmless:
            raise unreadable(line, key, "the ids of other records, and may state an order or a parent")


def check_texts(tasks: list[Task], index: Index) -> None:
    """Check for a text such as "Depends on #8", which is where people state an order that no field has."""
    ready = [task for task in tasks if task.state == "open"]
    # A file without ids often has them at the start of its titles.
    labelled = {found[0]: task for task in ready if (found := _REFERENCE.match(task.title.lstrip("[")))}
    for task in ready:
        for field in task.fields.of(Meaning.BODY, Meaning.DETAILS, Meaning.OTHER):
            for name in _awaited_names(field.text):
                other = index.find(name) or labelled.get(name)
                is_unfinished = other and other is not task and other.state != "finished"
                # A file for an import has no numbers yet, so "#3" may be any of its records.
                may_be_any = not other and name.startswith("#") and not index.could_be_id(name)
                if is_unfinished or may_be_any:
                    raise unreadable(task.line, field.key, f"a text that may state an order ({shorten(name, 80)})")


def _awaited_names(text: str) -> Iterator[str]:
    for rest in _WAITS.findall(text):
        yield from _REFERENCE.findall(rest)
        yield from (title for title in re.split(r"[,;.]", rest) if " " in title.strip())


def check_beside(beside: Record, tasks: list[Task], index: Index, *, is_ordered: bool) -> None:
    """Check the fields beside the list of tasks, such as a separate graph or a list of finished ids."""
    has_states = any(has_state(task.fields) for task in tasks)
    has_positions = any(task.position for task in tasks)
    for key, value in _nested(beside):
        name = spaced(key)
        if has_positions and name in ("phases", "stages", "waves"):  # which the tasks name themselves
            continue
        if _REMARK.fullmatch(name) or scalar(value).isdecimal():  # a number is a count
            continue
        named = {word for word in _words(value) if index.find(word)}
        ids = {word for word in named if index.by_id(word) and not word.isdecimal()}
        may_be_order = len(ids) > 1 or (named and (_ORDER.search(name) or _GRAPH.search(name)))
        may_be_state = (_STATE.search(name) or says_done(name)) and (named or says_done(scalar(value)))
        if (may_be_order and not is_ordered) or (may_be_state and not has_states):
            problem = f"starts an object whose field {shorten(key, 80)!r} may state the order or the state of its tasks"
            raise Unclear(beside.line, problem, "state that in each task")


def _check_stateless(task: Task) -> None:
    """Refuse to send a record whose state may be in an unknown field, or in a label such as "status: done"."""
    for field in task.fields.of(Meaning.OTHER, Meaning.SPRINT):
        if _may_be_state(field):
            raise unreadable(task.line, field.key, "what may be a state")
    for label in task.fields.labels:
        name, _, word = label.rpartition(":")
        if _may_be_state(Field(name or "label", word.strip())):
            raise Unclear(task.line, f"starts a record whose label {shorten(label, 80)!r} may be a state", "remove it")


def _may_be_state(field: Field) -> bool:
    name, value = spaced(field.key), unwrapped(field.value)
    if _REMARK.fullmatch(name) or _ELSEWHERE.fullmatch(name):
        return False
    if name in ("enabled", "active", "is active", "open", "is open", "pending"):
        return not is_filled(value)
    if isinstance(value, list):
        return any(_may_be_state(Field(field.key, each)) for each in value)
    if isinstance(value, Record):
        return any(_may_be_state(Field(*each)) for each in value.items())
    if not is_filled(value):
        return False
    # The name may say it, as in "shipped": true.
    if says_done(name) or says_done(field.text) or _FOREIGN_DONE.fullmatch(field.text.lower()):
        return True
    if _PARTICIPLE.fullmatch(name) and field.text.lower() in ("true", "yes", "y", "x"):
        return True
    is_word = len(field.text.split()) <= 3
    is_named = _STATE.search(name) or meaning_of(field.key) in _STATES
    return bool(is_named and is_word and progress_of(field.text) is not Progress.OPEN)


def _holds_order(value: object) -> bool:
    """Return whether the objects inside a value have a dependency."""
    if isinstance(value, list):
        return any(map(_holds_order, value))
    if not isinstance(value, Record):
        return False
    for key, each in value.items():
        if meaning_of(key) in (Meaning.AFTER, Meaning.BEFORE) and _says_something(each):
            return True
        if compact(key) in ("type", "rel", "linktype", "relation") and _TYPED_LINK.search(scalar(each)):
            return True
    return any(map(_holds_order, value.values()))


def _holds_tasks(field: Field) -> bool:
    values = unwrapped(field.value)
    if not isinstance(values, list) or _ELSEWHERE.fullmatch(spaced(field.key)):
        return False
    return any(isinstance(each, Record) and {"title", "task"} & {*map(compact, each)} for each in values)


def _says_something(value: object) -> bool:
    return is_filled(value) and scalar(value) != "0"


def _names_others(task: Task, value: object, index: Index) -> bool:
    value = unwrapped(value)
    names = [*map(scalar, value)] if isinstance(value, list) else re.split(r"[,;]", scalar(value))
    return all((other := index.find(name)) and other is not task for name in names)


def _nested(record: Record) -> Iterator[tuple[str, object]]:
    """Yield the fields of an object, and those of the objects directly in it."""
    for key, value in record.items():
        yield key, value
        if isinstance(value, Record):
            yield from value.items()


def _words(value: object) -> Iterator[str]:
    """Yield everything in a value that could name a task, also in a text such as "a -> b"."""
    if isinstance(value, Record):
        yield from value
        # A phase's own id is no reference to a task.
        own = (Meaning.ID, Meaning.POSITION)
        yield from _words([each for key, each in value.items() if meaning_of(key) not in own])
    elif isinstance(value, list):
        for each in value:
            yield from _words(each)
    else:
        yield from (scalar(value), *re.split(r"->|→|[,;>]", scalar(value)))
