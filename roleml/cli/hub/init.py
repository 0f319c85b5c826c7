"""`roleml hub init`: provisions a broker for a hub, and writes the hub's file and the invitations."""

from __future__ import annotations

import argparse
import os
import re
from pathlib import Path
from typing import TYPE_CHECKING

from roleml.cli.broker.load import ADMIN_PASSWORD
from roleml.hosting.foreground import describe, telling
from roleml.shared.text_files import read_text

if TYPE_CHECKING:
    from roleml.cli.parsing import Parser


DESCRIPTION = f"""\
Prepare a hub: create a broker user for the hub and for each name, and write the hub's configuration and an
invitation for each name into FOLDER. An invitation contains the broker's address and CA certificate, a
password, and safe default rules for a site. Repeat the command to add or remove names; the others keep their
passwords. After moving the broker, repeat it without names to update all invitations. NAMES are separated by
commas, or are @FILE for a file with one name per line.

By default, the command uses ROLEML_BROKER, or the broker from 'roleml broker up --host'. With a URL, the
administrator's password comes from the URL, from {ADMIN_PASSWORD}, or from the terminal."""

EPILOG = """\
examples:
  roleml hub init study --sites north,south,west --users alice
  roleml hub init fleet --sites @devices.txt --users alice
  roleml hub init lab --own-machines --sites pi1,pi2,pi3 --users me
  roleml hub init study --broker 'amqps://admin@host?cafile=ca.pem' \\
      --sites north,south,west --users alice

exit codes: 0 success; 2 usage error; 3 the broker cannot be reached, or refuses"""

_LISTS = {
    "users": "who may submit runs",
    "admins": "users who see all runs, and may log in to the broker's management UI",
    "remove": "sites or users who lose their login immediately",
    "rotate": "sites, users or 'hub' that get a new password; their connections end immediately",
}


def register(hub: Parser) -> None:
    """Add `init` to `roleml hub`."""
    parser = hub.add_verb("init", description=DESCRIPTION, epilog=EPILOG)
    add = parser.add_argument
    add(
        "folder",
        metavar="FOLDER",
        type=Path,
        help="the hub's folder, whose name is the default vhost of a new study",
    )
    add(
        "--broker",
        metavar="URL",
        help="the broker as the sites reach it, with its administrator: amqp[s]://ADMIN@host[/vhost][?cafile=FILE]"
        "; or the --folder of 'roleml broker up --host'",
    )
    add("--sites", "--devices", dest="devices", metavar="NAMES", type=_split_names, action="extend",
        default=[], help="the sites that hold the data")  # fmt: skip
    for name, meaning in _LISTS.items():
        add(f"--{name}", metavar="NAMES", type=_split_names, action="extend", default=[], help=meaning)
    add(
        "--device-file",
        metavar="FILE",
        type=Path,
        help="keys that add to or replace the rules of the named sites; if you name all sites, "
        "later ones get these keys too",
    )
    add(
        "--own-machines",
        action="store_true",
        help="for a new hub whose sites are all yours: make a key for each user, and let the sites run the "
        "code that it signs, without approval and without rules for their data",
    )
    add("--management", metavar="URL", help="http[s]://host:port (default: the broker's port plus 10000)")
    parser.set_defaults(run=run, command="hub init")


@telling("roleml hub init")
def run(arguments: argparse.Namespace) -> int:
    from roleml.cli.hub.study_update import update_study  # imports pika

    update_study(arguments)
    return 0


def _split_names(text: str) -> list[str]:
    """Return the names in a flag's value, or in the file of a value such as `@names.txt`."""
    if text.startswith("@"):
        file = Path(os.path.expanduser(text[1:]))  # a shell leaves the ~ after an @
        try:
            text = re.sub("#.*", "", read_text(file))
        except (OSError, ValueError) as error:
            raise argparse.ArgumentTypeError(f"cannot read the names in {file}: {describe(error)}") from error
        if not text.replace(",", " ").strip():
            raise argparse.ArgumentTypeError(f"{file} has no names; write one per line")
    return text.replace(",", " ").split()
