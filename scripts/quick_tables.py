"""Generate the tables of `cli/quick.py` from the click commands, and those of `client/light.py` from the schema.

Those modules cannot read the declarations themselves, because importing click or msgspec takes longer than a `send`.
"""

import json
import textwrap
from collections.abc import Iterator

import click
import msgspec
from msgspec import inspect as types

from fleettrio.cli.common.options import DURATION, not_blank
from fleettrio.cli.main import cli
from fleettrio.schema import METHODS

QUICK_FLAGS = {
    "send": "--json --file --key --wait --timeout --when --intent --priority --expires --remind --no-reply --live "
    "--supersedes --path --no-causal --on-stale --claim --any --queue",
    "reply": "--json --file --key",
    "inbox": "--json --take --wait --from --limit",
    "list": "--json",
    "status": "--json --check",
    "show": "--json",
    "peek": "--json --lines -n",
}
"""The options that take the quick path. Any other option sends the command line to click."""
LIGHT_METHODS = "hello send reply wait pull confirm list places status attention beside show peek"
"""The methods whose results the light client decodes itself."""


def option_of(name: str, flag: str) -> click.Option:
    command = cli.get_command(click.Context(cli), name)
    assert command is not None
    [option] = (each for each in command.params if flag in each.opts)
    assert isinstance(option, click.Option)
    return option


def converter(option: click.Option) -> str:
    """Return the source of the converter in `cli/quick.py` that accepts a subset of the option's values."""
    match option.type:
        case _ if option.callback not in (None, not_blank):
            pass
        case _ if option.is_flag:
            return "None"
        case click.Choice(choices=choices):
            return f"_choice({', '.join(map(json.dumps, choices))})"
        case click.IntRange(min=low, max=high):
            return f"_integer({low}, {high})"
        case click.Path(exists=True, dir_okay=False, allow_dash=True):
            return "_file"
        case click.STRING:
            return "_path" if option.metavar == "FILE" else "str"
        case kind if kind is DURATION:
            return "_duration"
    raise SystemExit(f"cli/quick.py has no converter for {option.opts[0]}; add one, or remove it from QUICK_FLAGS")


def quick_options() -> Iterator[str]:
    yield f"_TIMEOUT_S = {DURATION.convert(option_of('send', '--timeout').default, None, None)}"
    yield "OPTIONS: dict[str, dict[str, tuple[str, Callable[[str], object] | None]]] = {"
    for name, flags in QUICK_FLAGS.items():
        yield f'    "{name}": {{'
        for flag in flags.split():
            option = option_of(name, flag)
            yield f'        "{flag}": ("{option.name}", {converter(option)}),'
        yield "    },"
    yield "}"


def structs_in(info: types.Type) -> Iterator[types.StructType]:
    """Yield every struct that a value of this type can be or contain."""
    match info:
        case types.StructType():
            yield info
            for field in info.fields:
                yield from structs_in(field.type)
        case types.UnionType():
            for member in info.types:
                yield from structs_in(member)
        case types.CollectionType(item_type=item) | types.DictType(value_type=item):
            yield from structs_in(item)


def shape(struct: types.StructType) -> str:
    """Return the keys that every encoded value has. A value with any other key takes the full decoder."""
    omits_defaults = struct.cls.__struct_config__.omit_defaults
    return " ".join(
        field.encode_name
        for field in msgspec.structs.fields(struct.cls)
        if field.required or not (omits_defaults or field.default is msgspec.UNSET)
    )


def shape_table(name: str, structs: dict[str, types.StructType]) -> Iterator[str]:
    yield f"{name} = {{"
    for key, struct in structs.items():
        lines = textwrap.wrap(shape(struct), 118, initial_indent=f'    "{key}": "', subsequent_indent='    "')
        yield ' "\n'.join(lines) + '",'
    yield "}"


def light_shapes() -> Iterator[str]:
    found = {method: [*structs_in(types.type_info(METHODS[method][1]))] for method in LIGHT_METHODS.split()}
    results = {method: structs[0] for method, structs in found.items()}
    roots = {struct.cls for struct in results.values()}
    nested = {each.cls.__name__: each for structs in found.values() for each in structs if each.cls not in roots}
    maps = []
    for name, structs in (("RESULTS", results), ("NESTED", nested)):
        yield from shape_table(name, structs)
        for key, struct in structs.items():
            fields = (field for field in struct.fields if isinstance(field.type, types.DictType))
            maps += [f'{name}["{key}"]: "{field.encode_name}"' for field in fields]
    yield f"_MAPS = {{{', '.join(maps)}}}"
