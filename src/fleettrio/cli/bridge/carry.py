"""`export` and `apply-file`: transfer envelopes as files."""

import os
from pathlib import Path

import click
import msgspec

from fleettrio._util.files import make_folder
from fleettrio.bridge import quarantine
from fleettrio.bridge.amq.root import Root
from fleettrio.bridge.apply import Applied
from fleettrio.bridge.carry import apply_files, export_files, find_envelopes
from fleettrio.bridge.refusals import Refusal, Refused
from fleettrio.bridge.retention import prune
from fleettrio.bridge.settings import open_bridge
from fleettrio.cli.bridge.common import allow_source_option, examples, one_name, report_refusals, root_option
from fleettrio.cli.common.options import json_option
from fleettrio.cli.common.output import echo, print_json

_PATH = click.Path(path_type=Path, readable=False)


class _Exported(msgspec.Struct):
    exported: list[str]
    refused: list[Refusal]


class _Applied(msgspec.Struct):
    applied: list[Applied]
    refused: list[Refusal]
    skipped: int


@click.command(epilog=examples("export far --out /media/stick", "export far --out /media/stick --again"))
@click.argument("host", callback=one_name)
@click.option(
    "--out",
    required=True,
    metavar="FOLDER",
    type=click.Path(file_okay=False, path_type=Path),
    help="Folder to write to.",
)
@click.option("--again", is_flag=True, help="Include unexpired messages that were already sent.")
@root_option
@json_option
def export(host: str, out: Path, again: bool, root: Root, as_json: bool) -> int:
    """Write the messages for HOST to a folder, one signed file each.

    The files are not encrypted, apart from the fleet messages in them. If they get lost, use --again: the receiver
    ignores those that it already has.
    """
    bridge = open_bridge(root)
    bridge.peer(host)
    results = list(export_files(bridge, host, out, again=again))
    names = [each.name for each in results if isinstance(each, Path)]
    refused = [each for each in results if isinstance(each, Refusal)]
    prune(root)
    if as_json:
        print_json(_Exported(names, refused))
    else:
        echo(f"exported {len(names)} for {host} to {out}" if results else f"no messages are waiting for {host}")
    return report_refusals(refused)


@click.command(epilog=examples("apply-file", "apply-file /media/stick", "apply-file --retry"))
@click.argument("paths", metavar="[PATH]...", nargs=-1, type=_PATH)
@click.option("--file", "files", multiple=True, type=_PATH, help="The same as a PATH argument.")
@click.option("--retry", is_flag=True, help="Also apply the envelopes in quarantine.")
@allow_source_option
@root_option
@json_option
def apply_file(
    paths: tuple[Path, ...], files: tuple[Path, ...], retry: bool, sources: tuple[str, ...], root: Root, as_json: bool
) -> int:
    """Verify envelope files and deliver each message once.

    PATH is a file, or a folder of .json files. The default is bridge/drop in the root, where files are removed once
    they are delivered or quarantined. Files elsewhere are only read. Exits with 3 if any file is refused.
    """
    bridge = open_bridge(root, sources)
    places = [*paths, *files]
    missing = [Refused("unreadable", "no such file or folder").of(each) for each in places if not os.path.lexists(each)]
    if not places:
        make_folder(root.drop)
        places = [root.drop]
    found, skipped = find_envelopes(bridge, places + (quarantine.files(root) if retry else []))
    results = [*missing, *apply_files(bridge, found)]
    applied = [each for each in results if isinstance(each, Applied)]
    refused = [each for each in results if isinstance(each, Refusal)]
    prune(root)
    if as_json:
        print_json(_Applied(applied, refused, skipped))
    else:
        replayed = sum(each.receipt.replayed for each in applied)
        counts = {
            "applied": len(applied) - replayed,
            "already applied": replayed,
            "refused": len(refused),
            "for other hosts": skipped,
        }
        summary = ", ".join(f"{count} {label}" for label, count in counts.items() if count)
        echo(summary or f"no envelopes in {', '.join(map(str, places))}" + (" or the quarantine" if retry else ""))
    return report_refusals(refused)
