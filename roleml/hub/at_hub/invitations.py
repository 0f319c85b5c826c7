"""The files that `roleml hub init` writes: that of the hub, and an invitation for each site and user.

A site's invitation is a file of `DeviceSettings`. A user's has only the keys for the login.
"""

from __future__ import annotations

import re
import textwrap
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path
from typing import Any

import yaml

from roleml.core.builders.value_types import without_empty
from roleml.hub.common.formats import checked_content
from roleml.hub.site_rules.name_lists import NameLists, without_names
from roleml.hub.site_rules.rules import IDENTIFIERS, SAFE_RULES
from roleml.hub.site_rules.settings import DEVICE_FILE
from roleml.shared.collections.nested import value_at
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_secret
from roleml.shared.text_files import read_text
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import YAMLError, load_yaml, yaml_line

SUFFIX = ".invitation"
_LOGIN_KEYS = ("broker", "password", "authority")
#: the keys that differ from one invitation to the next, or that come from the broker
OF_LOGIN = ("name", "folder", *_LOGIN_KEYS)
#: the rules that `verify_keys: false` excludes
OF_SIGNING_KEYS = ("sites", "accept_keys")

_SECRET = "It contains a password: send it securely, and let nobody else read it."
_OF_DEVICE = f"""\
# The invitation of the site {{name}}. {_SECRET}
#
#   roleml join {{name}}{SUFFIX} --data PATH
#
# This file has the rules of your site. You may change them at any time, without a restart.
# To run the code of users, add the line that their 'roleml key' prints, or 'ask_to_trust: true'.
# 'sandbox: true' hides your other files and your network from that code. The code can still read and send
# the run's data, bypass DP noise and the privacy budget, and impersonate your site.
# {IDENTIFIERS} withholds columns such as patient_id. To allow one, add 'allow_identifiers: [NAME]'.
# Behind an HTTP proxy, add 'proxy: http://HOST:PORT', and restart.
"""
OWN_MACHINES_WARNING = (
    "Any user of this hub can read all data of its sites, and with a key run any code there."
)
_OF_OWN_MACHINE = f"""\
# The invitation of the site {{name}}. {_SECRET}
#
#   roleml join {{name}}{SUFFIX}
#
# {OWN_MACHINES_WARNING}
# Use it only on your own machine. You may change these rules at any time, without a restart.
# Behind an HTTP proxy, add 'proxy: http://HOST:PORT', and restart.
"""
_OF_USER = f"""\
# The invitation of the user {{name}}. {_SECRET}
#
#   roleml submit FILE --broker {{name}}{SUFFIX}
"""
_OF_HUB = "# The file of 'roleml hub'. It has a password. To add names, repeat 'roleml hub init'.\n"


def require_known_invitations(folder: Path, names: Iterable[str]) -> None:
    """Raise CommandError if the invitation of any of these names has a later format, and must not change."""
    for file in (folder / f"{name}{SUFFIX}" for name in names):
        with suppress(OSError, YAMLError, ValueError):  # a damaged invitation has no known number
            if re.search(r"format['\"]?\s*:", read_text(file)):  # parsing a thousand files would take long
                checked_content(load_yaml(file, edit=without_names), file)


def changed_login_keys(file: Path, login: Mapping[str, str]) -> list[str]:
    """Return the keys in which `login` differs from that of a file, or all if the file is unreadable."""
    with suppress(OSError, YAMLError, ValueError):
        if isinstance(old := load_yaml(file, edit=without_names), dict):
            return [key for key in _LOGIN_KEYS if str(old.get(key) or "").strip() != login.get(key, "")]
    return list(login)


def invite_device(
    folder: Path,
    name: str,
    login: Mapping[str, str],
    sites: list[str],
    changes: Mapping[str, Any],
    *,
    is_own_machine: bool = False,
) -> Path:
    """Write the invitation of a site, with safe rules. ``changes`` add to them, or replace them.

    An existing invitation keeps its other keys, since a site may be using it.
    """
    file = folder / f"{name}{SUFFIX}"
    if changes.get("environment"):  # further variables must not remove the rule among them
        defaults = {} if is_own_machine else SAFE_RULES
        rule = value_at(
            load_yaml(file, edit=without_names) if exists(file) else defaults, "environment", IDENTIFIERS
        )
        changes = {**changes, "environment": without_empty({IDENTIFIERS: rule, **changes["environment"]})}
    if exists(file):
        return update_private_file(file, {**changes, **_key_changes(file, changes, sites), **login})
    verifies_keys = changes.get("verify_keys", True)
    rules = without_empty({**SAFE_RULES, "sites": sites if verifies_keys else None, **changes})
    explained = [f"{_explanation(key)}\n{_yaml_entry(key, value)}\n" for key, value in rules.items()]
    own = _yaml_entries({"name": name, "folder": f"roleml-{name}", **login})
    head = _OF_OWN_MACHINE if is_own_machine else _OF_DEVICE
    return _write_private_file(file, "\n".join([head.format(name=name), *explained, own]))


@cache
def _explanation(key: str) -> str:
    """Return the comment above a rule in a new invitation."""
    text = f"{key}: {DEVICE_FILE.fields[key].description}"
    return textwrap.fill(text, 120, initial_indent="# ", subsequent_indent="# ")


def _key_changes(file: Path, changes: Mapping[str, Any], sites: list[str]) -> dict[str, Any]:
    """Return the further changes of an invitation that gets or loses the rule `verify_keys: false`."""
    if "verify_keys" not in changes:
        return {}
    before = load_yaml(file, edit=without_names) or {}
    if not changes["verify_keys"]:
        return dict.fromkeys(key for key in OF_SIGNING_KEYS if key in before)
    if before.get("verify_keys") is False and "sites" not in changes:
        return {"sites": sites}
    return {}


def invite_user(folder: Path, name: str, login: Mapping[str, str], pages: str | None) -> Path:
    """Write the invitation of a user. ``pages`` says how an admin logs in to the management pages."""
    head = _OF_USER.format(name=name) + (f"#\n# {pages}\n" if pages else "")
    file = folder / f"{name}{SUFFIX}"
    own_keys = {}  # such as a proxy
    with suppress(OSError, YAMLError, ValueError):
        if isinstance(old := load_yaml(file, edit=without_names), dict):
            own_keys = {key: value for key, value in old.items() if key not in _LOGIN_KEYS}
    return _write_private_file(file, f"{head}\n{_yaml_entries({**login, **own_keys})}")


def write_hub_file(file: Path, values: Mapping[str, Any]) -> None:
    """Write these keys. The other keys and the comments of an existing file stay."""
    update_private_file(file, values, head=_OF_HUB)


def update_private_file(
    file: Path, values: Mapping[str, Any], head: str = "", *, without: Iterable[str] = ()
) -> Path:
    """Set top-level keys of a YAML file, and keep its other keys and comments. A new file begins with `head`.

    The keys in `without` are removed unless they get a value. A `broker` without an `authority` removes the
    file's authority, which would refuse that broker.
    """
    lists = NameLists()
    text = lists.set_aside(read_text(file).encode()).decode() if exists(file) else head
    for key in values:
        lists.discard(key)
    try:
        root = yaml.compose(text)
    except yaml.YAMLError as error:  # its text may quote a password
        raise CommandError(
            f"{file} is not valid YAML; repair or delete it, and repeat the command"
        ) from error
    if isinstance(root, yaml.MappingNode) and root.flow_style:  # a file of the form {...}
        text = _yaml_entries(load_yaml(file, edit=without_names))
        root = yaml.compose(text)
    entries = dict.fromkeys(without, "") | {key: _yaml_entry(key, value) for key, value in values.items()}
    if "broker" in entries:
        entries.setdefault("authority", "")
    for name, node in reversed(root.value if root else ()):  # from the end, so that the marks stay valid
        if name.value in entries:
            end = len(text[: _end_of_value(node)].rstrip())
            text = text[: name.start_mark.index] + entries.pop(name.value) + text[end:]
    for entry in filter(None, entries.values()):
        text = f"{text.rstrip()}\n{entry}\n"
    return _write_private_file(file, lists.put_back(text))


def _end_of_value(node: yaml.Node) -> int:
    """Return the position after a value. The mark of a block would include the comments that follow it."""
    if isinstance(node, yaml.CollectionNode) and not node.flow_style:
        return _end_of_value(node.value[-1][1] if isinstance(node, yaml.MappingNode) else node.value[-1])
    return int(node.end_mark.index)


def _yaml_entries(values: Mapping[str, Any]) -> str:
    return "".join(f"{_yaml_entry(key, value)}\n" for key, value in values.items())


def _yaml_entry(key: str, value: Any) -> str:
    if key == "authority":
        return f"{key}: |\n{textwrap.indent(value.strip(), '  ')}"
    if key == "sites" and value:
        return f"{key}: {_names_in_one_line(tuple(value))}"
    return f"{key}: {yaml_line(value)}"


@lru_cache(maxsize=1)
def _names_in_one_line(names: tuple[str, ...]) -> str:
    """Return the list of all sites, which is the same in each invitation."""
    return yaml_line(list(names))


def _write_private_file(file: Path, text: str) -> Path:
    """Replace a file by one that only its owner can read, and return its path."""
    replace_secret(file, text.encode())
    return file
