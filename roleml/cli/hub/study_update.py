"""The work of `roleml hub init`: bring a study's broker and folder up to date, and say who must do what."""

from __future__ import annotations

import argparse
import os
import sys
from collections import defaultdict
from pathlib import Path
from typing import Any

from roleml.cli.broker.provision import DEFAULT_USERS
from roleml.cli.hub.membership import Membership, changed_membership
from roleml.cli.hub.own_machines import has_own_machines, key_file, make_keys, mark_folder
from roleml.cli.hub.revocations import (
    former_members,
    is_person,
    open_runs_of,
    record_revocations,
    remove_trust,
    without_trust,
)
from roleml.cli.hub.study_broker import StudyBroker, default_authority, find_broker, own_vhost
from roleml.hosting.foreground import describe
from roleml.hub.at_hub.invitations import (
    OF_SIGNING_KEYS,
    OWN_MACHINES_WARNING,
    SUFFIX,
    changed_login_keys,
    invite_device,
    invite_user,
    require_known_invitations,
    write_hub_file,
)
from roleml.hub.at_hub.study_rules import RULES_FILE, merge_rules, read_rules_file, store_rules, stored_rules
from roleml.hub.at_hub.unused_passwords import UnusedPasswords
from roleml.hub.common.messages import HUB
from roleml.hub.site_rules.settings import HubSettings, read_settings
from roleml.library.caveats import UNVERIFIED_KEYS_LIMIT
from roleml.messaging.rabbitmq.admin.passwords import read_passwords
from roleml.messaging.rabbitmq.admin.tls import certificate_ends, key_usage_warning
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.monitoring.problems import certificate_warnings
from roleml.shared.files_in_use import delete_file
from roleml.shared.paths import exists
from roleml.shared.printable import printable
from roleml.shared.shell import quote_path
from roleml.shared.units import counted, some_of
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import yaml_line

#: A place, such as "on north", and the action that is needed there.
Step = tuple[str, str]
#: More new sites than this share one step.
_MOST_SITE_STEPS = 10
#: the end of the command for a site whose rules name no data
_DATA_FLAG = " --data PATH"


def update_study(arguments: argparse.Namespace) -> None:
    """Check everything, then change the broker, and write the files once the hub's login works."""
    folder: Path = arguments.folder
    file = folder / "hub.yaml"
    is_own = has_own_machines(folder, has_flag=arguments.own_machines)
    before = read_settings(HubSettings, file if exists(file) else None)
    broker_users = read_passwords(folder / DEFAULT_USERS)
    members = changed_membership(arguments, before, {user.rpartition(".")[2] for user in broker_users})
    former = former_members(before, members) if members.removed or arguments.device_file else set()
    changes = _read_changes(arguments.device_file, former)
    rules = stored_rules(folder)
    _check_key_rule(arguments.device_file, rules or {}, changes)
    named = {*arguments.devices, *arguments.users, *arguments.admins, *members.rotated}
    # A change of some sites reads no other invitation, unless the study moves or loses a user.
    loses_user = not set(members.removed) <= set(before.devices or ())  # she may be missing from the file
    changes_some = bool(named or members.removed) and not loses_user
    holders = [name for name in members.names if name in named or not changes_some] + members.removed
    require_known_invitations(folder, holders)
    hub_url = _parse_hub_url(before)
    vhost = own_vhost(folder, hub_url, broker_users)
    broker = find_broker(arguments, vhost)
    _refuse_unintended_move(arguments, broker, before, members)
    if members.removed or members.rotated:
        _require_broker_of_study(broker, hub_url, vhost)
    if _may_move(before, broker):
        require_known_invitations(folder, members.names)
    expiring = certificate_warnings(certificate_ends(broker.local))
    for warning in filter(None, [key_usage_warning(broker.local), *expiring]):
        _warn(warning)

    passwords = broker.provision(members, folder / DEFAULT_USERS)
    try:
        record_revocations(before, members)
    except (OSError, CommandError) as error:  # the logins have ended, so the files must follow
        _warn(f"the hub's audit log lacks this change: {describe(error)}")
    if changed_files := remove_trust(folder, former, holders):
        names = some_of([each.name for each in changed_files])
        print(f"deleted the signing keys of removed users from 'trusts' in {names}")
        rules = stored_rules(folder)
    hub_login = _hub_login(broker, passwords[HUB])
    changed_at_hub = changed_login_keys(file, hub_login)
    moved_keys = [key for key in changed_at_hub if key != "password"] if before.password else []
    concerns_all = moved_keys or not (named or members.removed)
    invited = [name for name in members.names if concerns_all or name in named]
    without_file = {name for name in invited if not exists(folder / f"{name}{SUFFIX}")}
    sites = set(members.devices)
    if rules is None and not before.password:
        rules = mark_folder(folder) if is_own else {}
    new_keys = make_keys(folder, (name for name in members.added if name not in sites)) if is_own else {}
    if new_keys and changes.get("trusts"):
        changes["trusts"] = changes["trusts"] | new_keys
    if new_keys and rules is not None:
        rules["trusts"] = (rules.get("trusts") or {}) | new_keys
        store_rules(folder, rules)
    # The rules of one's own machines cancel the safe ones, so a list of their keys would mislead.
    sites_to_name = set() if is_own and rules else without_file & sites
    rules = _update_rules(arguments, members, rules, changes, sites_to_name)

    steps: list[Step] = []
    site_steps: list[Step] = []
    holders_by_keys = defaultdict(list)
    named_sites = set(arguments.devices)
    added = set(members.added)
    rotated = set(members.rotated)
    for name in invited:
        invitation = folder / f"{name}{SUFFIX}"
        login = broker.login(name, passwords[name])
        own_changes = changes if name in named_sites else {}
        if name in without_file:  # its holder may have taken the only copy
            keys = [*moved_keys, "password"] if name in rotated else moved_keys
            own_changes = merge_rules(rules, own_changes)
        else:
            keys = changed_login_keys(invitation, login)
        if name in sites:
            first_step = _invite_site(folder, name, login, own_changes, members, is_own=is_own)
        else:
            first_step = _invite_user(folder, name, login, members, broker, is_own=is_own)
        if keys and name not in added:
            holders_by_keys[name in sites, tuple(keys)].append(name)
        elif name in named or name in without_file:
            (site_steps if name in sites else steps).append(first_step)
    if len(site_steps) > _MOST_SITE_STEPS:
        flag = _DATA_FLAG if any(text.endswith(_DATA_FLAG) for _, text in site_steps) else ""
        site_steps = [(f"on each of {len(site_steps)} sites", f"roleml join NAME{SUFFIX}{flag}")]
    steps = site_steps + steps
    for name in members.removed:
        delete_file(folder / f"{name}{SUFFIX}")
    if before.folder:
        for name in set(members.rotated).intersection(members.devices):
            UnusedPasswords(Path(before.folder)).add(name)
    # The hub's file comes last, so that a repeated command still notices an interrupted move.
    write_hub_file(file, _hub_keys(file, members, broker, new_keys) | hub_login)

    if changed_at_hub:
        command = f"roleml hub {quote_path(file)}"
        steps.insert(0, ("on this machine", f"restart '{command}'" if before.password else command))
    steps += [
        _new_login_step(names, keys, are_sites=are_sites)
        for (are_sites, keys), names in holders_by_keys.items()
    ]
    verifies_keys = merge_rules(rules, changes).get("verify_keys", True)
    if "verify_keys" in changes and named_sites - without_file:
        steps.append(_key_rule_step(sorted(named_sites - without_file), verifies_keys=verifies_keys))
    has_site_keys = verifies_keys and (not is_own or rules.get("sites"))
    if has_site_keys and before.password and before.devices and not sites <= set(before.devices):
        steps.append(
            ("on the other sites", "compare and accept the keys, once 'roleml runs' shows the change")
        )
    if new_keys and before.password:
        steps.append(_trust_step(rules.get("trusts") or new_keys))
    steps += _steps_about_users(folder, before, members)
    _warn_about_strangers(rules, members)
    _print_summary(folder, invited, members, steps)
    if not verifies_keys and (changes or without_file & sites):
        print("With 'verify_keys: false', the sites trust this hub to follow the protocol.")
        print(f"{UNVERIFIED_KEYS_LIMIT}.")
    if is_own and (members.added or without_file & sites):
        _warn(OWN_MACHINES_WARNING[0].lower() + OWN_MACHINES_WARNING[1:-1])
    _warn_about_address(broker)


def _trust_step(trusts: dict[str, str]) -> Step:
    """Return the step with which the earlier sites of one's own hub trust the key of a later user."""
    return "on each earlier site", (
        "replace 'trusts' in your invitation by this line; hub.yaml has the new key already\n"
        f"trusts: {yaml_line(trusts)}"
    )


def _check_key_rule(file: Path | None, rules: dict[str, Any], changes: dict[str, Any]) -> None:
    """Raise CommandError if the `changes` in a file need signing keys, which the study's `rules` exclude."""
    if not merge_rules(rules, changes).get("verify_keys", True):
        for key in filter(changes.get, OF_SIGNING_KEYS):
            raise CommandError(
                f"{file} has {key!r}, but the study's rules have 'verify_keys: false'; remove it, or add "
                "'verify_keys: true'"
            )


def _key_rule_step(names: list[str], *, verifies_keys: bool) -> Step:
    """Return the step for sites whose invitations have got a value for `verify_keys`."""
    if verifies_keys:
        return f"on {some_of(names)}", "set 'verify_keys' and 'sites' in your invitation as in the new one"
    return f"on {some_of(names)}", (
        "add 'verify_keys: false' to your invitation, and remove 'sites'.\n"
        "Until all have done so, each run excludes the smaller group"
    )


def _may_move(before: HubSettings, broker: StudyBroker) -> bool:
    """Return True if the hub's file names another address or authority than this broker's."""
    logins = [broker.login(HUB, "", locally=each) for each in (False, True)]
    stored = (before.broker, (before.authority or "").strip())
    return stored not in [(login["broker"], login.get("authority", "")) for login in logins]


def _read_changes(file: Path | None, former: set[str]) -> dict[str, Any]:
    """Return the keys of --device-file, without the signing keys of `former` users."""
    keys = read_rules_file(file) if file else {}
    changes = without_trust(keys, former)
    if changes != keys:
        names = some_of(sorted(former.intersection(keys["trusts"])))
        _warn(f"{file} still trusts the removed user {names}; no invitation gets that key. Delete it there")
    return changes


def _parse_hub_url(settings: HubSettings) -> BrokerURL | None:
    """Return the broker in the hub's file, or None if it has no valid one. This command replaces it then."""
    try:
        return BrokerURL.parse(settings.broker, HUB) if settings.broker else None
    except ValueError:
        return None


def _require_broker_of_study(broker: StudyBroker, hub_url: BrokerURL | None, vhost: str | None) -> None:
    """Raise CommandError if the logins that should end are in another vhost, or at another broker.

    A restored broker at the study's address has no logins yet.
    """
    addresses = (broker.public.hosts, broker.local.hosts)
    if vhost not in (None, broker.public.vhost):
        problem = f"the logins of this study are in the vhost {vhost!r}, not in {broker.public.vhost!r}"
        advice = "Remove the vhost from the broker's URL"
    elif hub_url and hub_url.hosts not in addresses and not broker.has_study():
        problem = f"the logins of this study are at {hub_url.hosts[0][0]}, not at {broker.public.hosts[0][0]}"
        advice = "Name that broker with --broker"
    else:
        return
    raise CommandError(
        f"{problem}; nothing was changed. {advice}. To move the study, first run this command "
        "without any names"
    )


def _steps_about_users(folder: Path, before: HubSettings, members: Membership) -> list[Step]:
    """Return the steps for what outlasts a user's login: her signing key at the sites, and her open runs."""
    steps = []
    if removed := [name for name in members.removed if is_person(before, name)]:
        text = (
            f"delete {', '.join(removed)} from 'trusts' in your invitation, if it is there.\n"
            "Until then, your site runs any code with that signature"
        )
        steps.append(("on each site", text))
    for user in (name for name in members.rotated if is_person(before, name)):
        login = f"--broker {quote_path(folder / f'{user}{SUFFIX}')}"
        runs = open_runs_of(before, user)
        if runs is None:
            text = (
                f"{user}'s unfinished runs continue, including any that a thief submitted; to see them: "
                f"roleml runs {login}"
            )
            steps.append(("on this machine", text))
        elif runs:
            lines = [
                f"{user}'s unfinished runs continue. Stop any that {user} did not submit:",
                *(f"roleml stop {run.number} {login}  # {printable(run.name)}, {run.state}" for run in runs),
            ]
            steps.append(("on this machine", "\n".join(lines)))
    return steps


def _warn_about_strangers(rules: dict[str, Any], members: Membership) -> None:
    """Warn if the study's rules trust somebody who is not a user."""
    strangers = sorted(set(rules.get("trusts") or ()) - {*members.users, *members.admins})
    if strangers:
        _warn(
            f"new sites get the signing key of {some_of(strangers)}, who is not a user of this hub; for a "
            f"removed user, delete it from 'trusts' in {RULES_FILE}, hub.yaml and each site's invitation"
        )


def _refuse_unintended_move(
    arguments: argparse.Namespace, broker: StudyBroker, before: HubSettings, members: Membership
) -> None:
    """Raise CommandError if a change of members would also move the study to or from the broker of --host."""
    authority = before.authority and before.authority.strip()
    if arguments.broker or not (before.password and members.has_changes) or authority == broker.authority:
        return
    if broker.local is not broker.public:
        problem = (
            "this study does not use the broker of 'roleml broker up --host'; name its own with --broker"
        )
    elif authority and authority == default_authority():
        problem = "ROLEML_BROKER names a different broker from this study's; unset it"
    else:
        return
    raise CommandError(f"{problem}. To move the study, first run this command without any names")


def _hub_login(broker: StudyBroker, password: str) -> dict[str, str]:
    """Return the hub's login. Behind NAT, a machine may be unable to reach its own public address."""
    if broker.local is not broker.public and (error := broker.hub_login_error(password, locally=False)):
        _warn(
            f"this machine cannot reach the address in the invitations, so the hub uses 127.0.0.1. Check "
            f"--host, DNS and the firewall with 'roleml doctor INVITATION' at a site. The error was: {error}"
        )
        return broker.login(HUB, password, locally=True)
    return broker.login(HUB, password)


def _update_rules(
    arguments: argparse.Namespace,
    members: Membership,
    rules: dict[str, Any] | None,
    changes: dict[str, Any],
    new_sites: set[str],
) -> dict[str, Any]:
    """Store and return the study's rules, and say where `new_sites` get theirs. None means unknown `rules`.

    `changes` become rules of the study unless the command names only some sites: an exception for one site
    must not reach the next one.
    """
    file = arguments.folder / RULES_FILE
    sites = some_of(sorted(new_sites))
    is_for_study = not arguments.devices or set(arguments.devices) == set(members.devices)
    if rules is None and not (arguments.device_file and is_for_study):
        if new_sites:
            _warn(
                f"the study's rules are unknown, since there is no {file}. The invitation of {sites} may "
                "lack rules that the other sites have; repeat this command with the study's --device-file. "
                f"For later sites, copy that file to {file}"
            )
        return {}
    if rules and new_sites:
        print(f"gave {sites} the study's rules from {file}: {', '.join(rules)}")
    if changes and not is_for_study:
        print(f"{arguments.device_file} applies only to the named sites; for all later ones, edit {file}")
    elif changes and not arguments.devices:
        print(f"{arguments.device_file} applies to later sites; name the existing ones with --sites")
    updated = merge_rules(rules or {}, changes if is_for_study else {})
    if updated != rules or not exists(file):
        store_rules(arguments.folder, updated)
    return updated


def _invite_site(
    folder: Path,
    name: str,
    login: dict[str, str],
    rules: dict[str, Any],
    members: Membership,
    *,
    is_own: bool,
) -> Step:
    """Write the invitation of a site, and return the first step of a new holder."""
    written = invite_device(folder, name, login, members.devices, rules, is_own_machine=is_own)
    flag = "" if is_own or rules.get("data") else _DATA_FLAG
    return f"on {name}", f"roleml join {written.name}{flag}"


def _invite_user(
    folder: Path, name: str, login: dict[str, str], members: Membership, broker: StudyBroker, *, is_own: bool
) -> Step:
    """Write the invitation of a user, and return the first step of a new holder."""
    pages = f"{str(broker.api).removesuffix('api')} as {broker.public.vhost}.{name}"
    hint = f"With this password, you can watch the broker at {pages}" if name in members.admins else None
    invitation = invite_user(folder, name, login, hint)
    if is_own:
        login_flags = f"--broker {quote_path(invitation)} --sign {quote_path(key_file(folder, name))}"
        return f"for {name}", f"roleml submit FILE {login_flags}"
    return f"for {name}", f"roleml submit FILE --broker {invitation.name}"


def _hub_keys(
    file: Path, members: Membership, broker: StudyBroker, new_keys: dict[str, str]
) -> dict[str, Any]:
    """Return the keys to set in the hub's file, except for its login. The hub is to trust the `new_keys`."""
    keys: dict[str, Any] = {"devices": members.devices, "users": members.users, "admins": members.admins}
    if new_keys:  # the file is read again, since it may just have lost a removed user's key
        keys["trusts"] = read_settings(HubSettings, file if exists(file) else None).trusts | new_keys
    if not exists(file):
        keys["folder"] = f"roleml-{HUB}"
    if broker.local.proxy is not None:  # the hub runs on this machine, and each site has its own network
        keys["proxy"] = broker.local.options["proxy"]
    return keys


def _new_login_step(names: list[str], keys: tuple[str, ...], *, are_sites: bool) -> Step:
    """Return the step for the holders of invitations in which these keys of the login have changed."""
    if not are_sites:
        return f"for {some_of(names)}", "use the new invitation instead of the old one"
    return f"on {some_of(names)}", (
        f"set {' and '.join(map(repr, keys))} in your invitation as in the new one, and restart\n"
        "'roleml join'. Keep your own file and folder, which have your rules and keys"
    )


def _print_summary(folder: Path, invited: list[str], members: Membership, steps: list[Step]) -> None:
    if members.removed:
        print(f"removed {some_of(members.removed)} from the hub and the broker")
    invitations = f" and {counted(len(invited), 'invitation')}" if invited else ""
    print(f"wrote the hub's configuration{invitations} to {folder}{os.sep}")
    if not steps:
        print("No other login changed, so nobody needs a new invitation.", flush=True)
        return
    caution = "Each invitation contains a password, so send it securely. " if invited else ""
    print(f"{caution}Next steps:")
    width = max(len(place) for place, _ in steps)
    for place, text in steps:
        print(f"  {place:{width}}  " + text.replace("\n", "\n" + " " * (width + 4)), flush=True)


def _warn_about_address(broker: StudyBroker) -> None:
    """Print a warning if the invitations only work on this machine, lack TLS, or lack client certificates."""
    url = broker.public
    host = url.hosts[0][0]
    if host in ("localhost", "::1") or host.startswith("127."):
        _warn(f"the invitations point to {host}, so they only work on this machine")
    elif url.scheme != "amqps":
        _warn("without TLS, others on the network can read passwords and messages; use amqps://")
    elif "certfile" in url.options:
        _warn("the invitations have no client certificates; if the broker needs them, add 'certfile' to each")


def _warn(text: str) -> None:
    print(f"warning: {text}", file=sys.stderr)
