"""Generate the CLI, configuration, MCP, socket API, Python and metrics references from the code.

Only the text between `<!-- generated: NAME -->` and `<!-- end -->` is replaced. It must be the same on every machine
and Python version, because `check_docs.py` compares it with the committed pages.
"""

import annotationlib
import ast
import functools
import inspect
import itertools
import json
import re
import textwrap
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path

import click
import msgspec
from msgspec import inspect as types

import fleettrio
from fleettrio.bridge.settings import Peer, Settings
from fleettrio.cli.bridge.main import cli as bridge_cli
from fleettrio.cli.main import cli
from fleettrio.client.files import AttachOptions
from fleettrio.client.operations import BroadcastOptions, MapOptions, SendOptions
from fleettrio.config.profiles import Profile
from fleettrio.config.regions import LinkSection, RegionsSection
from fleettrio.config.settings import SECTIONS
from fleettrio.daemon.mcp.formatting import DEFAULT_BUDGET
from fleettrio.daemon.metrics import collector
from fleettrio.integrations.harnesses import HARNESSES, integration_of
from fleettrio.schema import METHODS

FOLDER = Path(__file__).resolve().parent.parent / "docs" / "reference"
PROGRAMS = {"fleettrio": cli, "fleettrio-bridge": bridge_cli}
WIDTH = 120
TYPE_NAMES: dict[type[types.Type], str] = {
    types.AnyType: "any",
    types.BoolType: "boolean",
    types.BytesType: "base64",
    types.FloatType: "number",
    types.IntType: "integer",
    types.NoneType: "null",
    types.StrType: "string",
}

# --- Markdown ---


def anchor(heading: str) -> str:
    """Return the fragment that GitHub derives from a heading."""
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def link(name: str, heading: str = "") -> str:
    return f"[`{name}`](#{anchor(heading or name)})"


def inline(text: str) -> str:
    """Join `text` into one line and escape the markup characters outside its code spans."""
    return re.sub(r"(`[^`]*`)|[<*~]", lambda match: match[1] or f"\\{match[0]}", " ".join(text.split()))


def paragraph(text: str) -> str:
    return textwrap.fill(inline(text), WIDTH, break_long_words=False, break_on_hyphens=False)


def table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Format a table, or return an empty string if there are no rows."""
    body = [[inline(cell).replace("|", r"\|") for cell in row] for row in rows]
    return "\n".join(f"| {' | '.join(row)} |" for row in (header, ["---"] * len(header), *body)) if body else ""


# --- Commands ---


def walk_commands(parent: click.Context, names: Iterable[str]) -> Iterator[click.Context]:
    """Yield a context for each named command, followed by those of its subcommands."""
    assert isinstance(parent.command, click.Group)
    for name in names:
        command = parent.command.get_command(parent, name)
        assert command is not None
        context = click.Context(command, parent, name)
        yield context
        if isinstance(command, click.Group):
            yield from walk_commands(context, command.list_commands(context))


def help_blocks(text: str) -> Iterator[str]:
    """Convert help text to Markdown. A paragraph that click does not rewrap becomes a code block."""
    for block in inspect.cleandoc(text).split("\n\n"):
        if block.startswith("\b\n"):
            lines = re.sub(r"^Examples?:\n", "", block[2:])
            yield f"```\n{textwrap.dedent(lines)}\n```"
        else:
            yield paragraph(block)


def option_rows(context: click.Context) -> Iterator[tuple[str, str]]:
    for parameter in context.command.params:
        if isinstance(parameter, click.Option) and (record := parameter.get_help_record(context)):
            flags, text = record
            yield f"`{flags.removesuffix(' RANGE')}`", text.replace("<=x<=", " to ").replace("[x>=", "[at least ")


def commands(program: str = "fleettrio") -> Iterator[str]:
    root = click.Context(PROGRAMS[program], info_name=program)
    sections = PROGRAMS[program].sections(root)
    links = {title: [link(name, f"{program} {name}") for name in names] for title, names in sections.items()}
    yield table(("Group", "Commands"), ((title, " ".join(row)) for title, row in links.items()))
    for title, names in sections.items():
        yield f"### {title}"
        for context in walk_commands(root, names):
            command = context.command
            yield f"#### {context.command_path}"
            yield f"`{' '.join([context.command_path, *command.collect_usage_pieces(context)])}`"
            yield from help_blocks(command.help or "")
            yield table(("Option", "Description"), option_rows(context))
            if not isinstance(command, click.Group):  # a group's examples repeat those of its subcommands
                yield from help_blocks(command.epilog or "")


def bridge_commands() -> Iterator[str]:
    return commands("fleettrio-bridge")


# --- Structs ---


@functools.cache
def attribute_docs(cls: type) -> dict[str, str]:
    """Return the docstrings of the attributes that `cls` itself defines. They exist only in the source."""
    [definition] = ast.parse(inspect.getsource(cls)).body
    assert isinstance(definition, ast.ClassDef)
    docs = {}
    for pair in itertools.pairwise(definition.body):
        match pair:
            case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(text))):
                docs[name] = text
    return docs


def fields(cls: type) -> tuple[types.Field, ...]:
    info = types.type_info(cls)
    assert isinstance(info, types.StructType)
    return info.fields


def choices(values: Iterable[object]) -> str:
    return " / ".join(f"`{json.dumps(value)}`" for value in values)


def bounds(info: types.Type) -> str:
    """Describe the limits on a number's value, or on the length of any other type."""
    signs = {"gt": ">", "ge": "≥", "min_length": "≥", "lt": "<", "le": "≤", "max_length": "≤"}
    limits = [f"{sign} {value:,}" for key, sign in signs.items() if (value := getattr(info, key, None)) is not None]
    return f" ({', '.join(limits)})" if limits else ""


def describe(info: types.Type) -> str:
    """Describe a type and its constraints in the terms of JSON and TOML."""
    match info:
        case types.StructType(cls=cls):
            text = link(cls.__name__, f"{cls.__name__} object")
        case types.LiteralType(values=values):
            text = choices(values)
        case types.StrType(pattern=str(pattern)):
            words = re.fullmatch(r"\^\(([\w|-]+)\)\??\$", pattern)
            text = choices(filter(None, words[1].split("|"))) if words else f"string matching `{pattern}`"
        case types.UnionType(types=members):
            text = " or ".join(map(describe, members))
        case types.CollectionType(item_type=item):
            text = f"list{bounds(info)} of {describe(item)}"
        case types.DictType(value_type=value):
            text = f"map of {describe(value)}"
        case _:
            text = TYPE_NAMES[type(info)] + bounds(info)
    return text


def default(field: types.Field) -> str:
    if field.required:
        return "required"
    value = field.default if field.default_factory is msgspec.NODEFAULT else field.default_factory()
    return "unset" if value is msgspec.NODEFAULT else f"`{json.dumps(msgspec.to_builtins(value))}`"


def input_table(cls: type, noun: str, skip: Sequence[str] = ()) -> str:
    """Tabulate the fields of a struct that the user supplies."""
    docs = attribute_docs(cls)
    rows = (
        (f"`{field.encode_name}`", describe(field.type), default(field), docs.get(field.name, ""))
        for field in fields(cls)
        if field.name not in skip
    )
    return table((noun, "Type", "Default", "Description"), rows)


def structs_in(info: types.Type) -> Iterator[type]:
    """Yield every struct that a value of this type can be or contain."""
    match info:
        case types.StructType():
            yield info.cls
            for field in info.fields:
                yield from structs_in(field.type)
        case types.UnionType():
            for member in info.types:
                yield from structs_in(member)
        case types.CollectionType(item_type=item) | types.DictType(value_type=item):
            yield from structs_in(item)


def settings() -> Iterator[str]:
    sections: list[type] = [*SECTIONS.values(), Profile]
    sections.insert(sections.index(RegionsSection) + 1, LinkSection)
    for cls in sections:
        heading, _, summary = (cls.__doc__ or "").partition(": ")
        yield f"### {heading}"
        yield paragraph(summary[0].upper() + summary[1:])
        inherited: tuple[str, ...] = ()
        for name, base in SECTIONS.items():
            if base in cls.__bases__:
                inherited = base.__struct_fields__
                yield f"It accepts the keys of {link(f'[{name}]')}, and also:"
        yield input_table(cls, "Key", skip=(*inherited, "link"))


def bridge_settings() -> Iterator[str]:
    yield input_table(Settings, "Key", skip=("peers",))
    yield input_table(Peer, "Key in `[peers.HOST]`")


def methods() -> Iterator[str]:
    yield paragraph(" ".join(map(link, METHODS)))
    for name, (params, result) in METHODS.items():
        doc = inspect.getdoc(params) or ""
        # A struct that several methods share has one list item for each.
        item = re.search(rf"^- `{re.escape(name)}`: (.*(?:\n  .*)*)", doc, re.MULTILINE)
        yield f"### `{name}`"
        yield paragraph(f"{item[1] if item else doc} Result: {describe(types.type_info(result))}.")
        yield input_table(params, "Parameter")


def objects() -> Iterator[str]:
    roots = [types.type_info(result) for _, result in METHODS.values()]
    roots += [field.type for params, _ in METHODS.values() for field in fields(params)]
    method_of: dict[type, str] = {params: name for name, (params, _) in METHODS.items()}
    for cls in sorted({cls for root in roots for cls in structs_in(root)}, key=lambda cls: cls.__name__):
        yield f"### `{cls.__name__}` object"
        if cls in method_of:
            yield f"The parameters of {link(method_of[cls])}."
            continue
        assert issubclass(cls, msgspec.Struct)
        note = " Optional fields are omitted when empty or zero." if cls.__struct_config__.omit_defaults else ""
        yield paragraph((cls.__doc__ or "") + note)
        # Adjacent fields with the same type and no description share a row.
        rows = [(f"`{f.encode_name}`", describe(f.type), attribute_docs(cls).get(f.name, "")) for f in fields(cls)]
        groups = itertools.groupby(rows, key=lambda row: row[1:])
        yield table(("Field", "Type", "Description"), ((", ".join(r[0] for r in same), *rest) for rest, same in groups))


# --- Clients ---


def tool_names() -> Iterator[str]:
    rows = []
    for harness, title in HARNESSES.items():
        client = integration_of(harness)
        lines = f" or {client.result_budget // client.line_size:,} lines" if client.line_size else ""
        rows.append((title, f"`{client.tool_prefix}fleet_reply`", f"{client.result_budget:,} bytes{lines}"))
    rows.append(("another MCP client", "`fleet_reply`", f"{DEFAULT_BUDGET:,} bytes"))
    yield table(("Client", "Reply tool", "Page size"), [*rows, ("no MCP client", "`fleettrio reply`", "")])


# --- Python ---


def function_row(function: Callable[..., object]) -> tuple[str, str, str]:
    """Return a function's call, result type and docstring, as the user of the blocking client sees them."""
    signature = inspect.signature(function, annotation_format=annotationlib.Format.STRING)
    parameters = [
        each.replace(name=each.annotation[len("Unpack[") : -1]) if each.kind is each.VAR_KEYWORD else each
        for each in signature.parameters.values()
        if each.name != "self"
    ]
    call = inspect.Signature([each.replace(annotation=each.empty) for each in parameters])
    result = re.sub(r"Operation\[(.*)\]", r"\1", signature.return_annotation)
    result = re.sub(r"\b[MK]\b", lambda match: {"M": "Message", "K": "Claim"}[match[0]], result)
    return f"`{function.__name__}{call}`", "" if result == "None" else f"`{result}`", function.__doc__ or ""


def client_methods() -> Iterator[str]:
    public = [method for name, method in vars(fleettrio.Client).items() if not name.startswith("_")]
    yield table(("Call", "Returns", "Description"), map(function_row, (fleettrio.connect, *public)))
    options = AttachOptions, BroadcastOptions, SendOptions, MapOptions
    rows = ((f"`{cls.__name__}`", ", ".join(f"`{name}`" for name in sorted(cls.__optional_keys__))) for cls in options)
    yield table(("Options", "Keyword arguments"), rows)


def error_rows(cls: type) -> Iterator[tuple[str, str, str]]:
    """Yield a row for a public exception, followed by those of its subclasses."""
    if cls.__name__ in fleettrio.__all__:
        yield f"`{cls.__name__}`", ", ".join(f"`{base.__name__}`" for base in cls.__bases__), cls.__doc__ or ""
        for subclass in cls.__subclasses__():
            yield from error_rows(subclass)


def client_errors() -> Iterator[str]:
    yield table(("Error", "Derives from", "Meaning"), error_rows(fleettrio.ClientError))


# --- Metrics ---


def metrics() -> Iterator[str]:
    """Read the collector's source, because no single daemon has every metric."""
    found = [(name, "", text) for name, text in collector._EVENTS.values()]
    for node in ast.walk(ast.parse(inspect.getsource(collector))):
        match node:
            case ast.Call(ast.Name("Metric"), [ast.Constant(name), ast.Constant(text), _, *labels]):
                found.append((name, "".join(map(ast.literal_eval, labels)), text))
            case ast.Call(ast.Name("_histogram"), [ast.Constant(name), ast.Constant(text), _]):
                found.append((name, "le", text))
    rows = (
        (f"`fleettrio_{name}`", ", ".join(f"`{label}`" for label in labels.split()), text)
        for name, labels, text in sorted(found)
    )
    yield table(("Metric", "Labels", "Meaning"), rows)


# --- Pages ---

PAGES = {
    "cli.md": (commands,),
    "configuration.md": (settings,),
    "mcp.md": (tool_names,),
    "metrics.md": (metrics,),
    "python.md": (client_methods, client_errors),
    "socket-api.md": (methods, objects),
    "bridge.md": (bridge_settings,),
    "bridge-cli.md": (bridge_commands,),
}
"""The generators of each page. A generator fills the region that has its name."""


def render_pages() -> Iterator[tuple[Path, str]]:
    """Yield the path and the up-to-date text of each page."""
    for name, generators in PAGES.items():
        text = (FOLDER / name).read_text(encoding="utf-8")
        for generate in generators:
            marker = f"<!-- generated: {generate.__name__} -->"
            before, _, rest = text.partition(marker)
            _, end, after = rest.partition("<!-- end -->")
            if not end:
                raise SystemExit(f"{name}: the region from {marker} to <!-- end --> is missing")
            text = "\n\n".join([before + marker, *filter(None, generate()), end + after])
        yield FOLDER / name, text
