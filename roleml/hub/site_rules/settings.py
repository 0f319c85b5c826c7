"""The files of a site and of the hub."""

from __future__ import annotations

import datetime
import os
import re
import shlex
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field, fields, replace
from functools import cached_property
from pathlib import Path
from typing import Annotated, Any

from roleml.core.builders.errors import Problems
from roleml.core.builders.keys import ACTOR
from roleml.core.builders.value_types import (
    Field,
    Integer,
    ListOf,
    MappingOf,
    Name,
    Record,
    Text,
    without_empty,
)
from roleml.hub.common.formats import checked_content
from roleml.hub.common.login import with_host
from roleml.hub.common.messages import HUB
from roleml.hub.common.site_use import SANDBOX_LIMIT
from roleml.hub.site_rules.name_lists import load_with_names
from roleml.hub.site_rules.rules import (
    ANY,
    IDENTIFIERS,
    MIN_COUNT_WITH_KEYS,
    SANDBOX_RULE,
    Rules,
    Sandbox,
    read_rules,
)
from roleml.library.caveats import UNVERIFIED_KEYS_LIMIT
from roleml.library.secure import KEYS
from roleml.messaging.rabbitmq.proxy import Proxy
from roleml.shared import spool
from roleml.shared.launchers import launcher_command
from roleml.shared.paths import exists
from roleml.shared.text_files import check_encoding
from roleml.shared.usage import CommandError, reading

_DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
_DAY = f"({'|'.join(_DAYS)})"
_TIME = r"((?:[01]\d|2[0-3]):[0-5]\d|24:00)"
_HOURS = re.compile(rf"(?=.)(?:{_DAY}(?:-{_DAY})?)? ?(?:{_TIME}-{_TIME})?")
#: The folder, within that of a site, with the keys of `sites`.
OWN_KEYS = "keys"
#: The lists of who is admitted. Only a missing key admits everybody; an empty one admits nobody.
_ADMITTING = ("works_for", "users", "devices")


def _period_includes(hours: str, moment: datetime.datetime) -> bool:
    """Tell whether a moment is in a period. A night belongs to the day on which it begins."""
    found = _HOURS.fullmatch(hours.strip().lower())
    if found is None:
        raise ValueError(f"expected days, times or both, such as 'mon-fri 18:00-06:00', not {hours!r}")
    first = _DAYS.index(found[1] or "mon")
    last = _DAYS.index(found[2] or found[1] or "sun")
    begin = found[3] or "00:00"
    end = found[4] or "24:00"
    now = f"{moment:%H:%M}"
    in_time = begin <= now < end
    if end <= begin:  # the period includes midnight
        in_time = now >= begin or now < end
    return in_time and (moment.weekday() - (now < begin) - first) % 7 <= (last - first) % 7


def _check_key(text: str) -> None:
    if not re.fullmatch("[0-9a-f]{64}", text):
        raise ValueError("expected a public key of 64 hexadecimal digits, as `roleml key` prints it")


def _check_certificate(text: str) -> None:
    try:
        ssl.create_default_context(cadata=text or "none")
    except (ssl.SSLError, TypeError) as error:
        raise ValueError("expected the lines from BEGIN CERTIFICATE to END CERTIFICATE, unchanged") from error


def _check_fingerprint(text: str) -> None:
    if not re.fullmatch("[0-9a-f]{4}(-[0-9a-f]{4}){9}", text):
        raise ValueError("expected ten groups of four hexadecimal digits, as `roleml join` prints them")


_NAME = ACTOR.fields["name"].kind
_LOG_FORMAT = ACTOR.fields["log_format"].kind
_NAMES = ListOf(_NAME, "names")
_PERIODS = ListOf(Name("a period", lambda text: _period_includes(text, datetime.datetime.min)), "periods")
_KEYS = MappingOf(_NAME, Name("a public key", _check_key), "users to public keys")
_CERTIFICATE = Name("a certificate", _check_certificate)
_FINGERPRINT = Name("a fingerprint", _check_fingerprint)
_PATHS = MappingOf(Text("a name"), Text("a path"), "names to paths")


@dataclass(frozen=True)
class Settings:
    """The rules of a machine for the runs that it hosts."""

    broker: Annotated[str | None, "the URL of the broker"] = None
    folder: Annotated[str | None, "the folder for the files of runs; by default roleml-NAME"] = None
    data: Annotated[
        dict[str, str], Field(_PATHS, "the site's data: one path, or a path for each name of data")
    ] = field(default_factory=dict)
    allow: Annotated[
        list[str], "installed classes and functions that unsigned runs may use, such as my_app.*"
    ] = field(default_factory=list)
    trusts: Annotated[
        dict[str, str], Field(_KEYS, "the public keys of users whose signed runs may bring any code")
    ] = field(default_factory=dict)
    signed_only: Annotated[bool, "refuse unsigned runs, even if they only use RoleML's library"] = False
    hours: Annotated[
        list[str],
        Field(_PERIODS, "the local times at which it works, such as [mon-fri 18:00-06:00, sat-sun]"),
    ] = field(default_factory=list)
    max_runs: Annotated[int, Field(Integer(1), "the maximum number of concurrent runs")] = 4
    threads: Annotated[int | None, Field(Integer(1), "the threads of NumPy and torch in each run")] = None
    loader_workers: Annotated[
        int | None, Field(Integer(0), "the maximum number of worker processes for a run's data loader")
    ] = field(default=None, kw_only=True)
    memory_mb: Annotated[int | None, Field(Integer(1), "end a run whose process needs more memory")] = None
    min_free_mb: Annotated[int, Field(Integer(0), "pause while the folder's disk has less free space")] = 200
    environment: Annotated[dict[str, str], "variables for its runs, such as CUDA_VISIBLE_DEVICES"] = field(
        default_factory=dict
    )
    wait_for_broker_s: Annotated[
        int | None,
        Field(Integer(0), "give up if the broker is not up this long after the start; by default never"),
    ] = field(default=None, kw_only=True)
    password: Annotated[
        str | None, "the password for 'broker', which ROLEML_BROKER then does not replace"
    ] = field(default=None, kw_only=True, repr=False)
    authority: Annotated[str | None, Field(_CERTIFICATE, "the broker's CA certificate, in PEM format")] = (
        field(default=None, kw_only=True)
    )
    proxy: Annotated[
        str | None,
        Field(Name("a proxy", Proxy.parse), "the HTTP proxy for reaching the broker, as http://host:port"),
    ] = field(default=None, kw_only=True, repr=False)
    sandbox: Annotated[
        Sandbox | None,
        Field(
            SANDBOX_RULE, f"keep runs from other files and from the network, with bubblewrap. {SANDBOX_LIMIT}"
        ),
    ] = field(default=None, kw_only=True)
    log_format: Annotated[
        str,
        Field(
            _LOG_FORMAT, "the format of its log, which can quote its data; 'json' writes one object per line"
        ),
    ] = field(default="text", kw_only=True)

    def is_free(self, moment: datetime.datetime) -> bool:
        """Return True if the key `hours` lets the machine work at this local time."""
        return not self.hours or any(_period_includes(each, moment) for each in self.hours)

    def data_for(self, name: str) -> str | None:
        """Return the path for the data that a run asks for."""
        return self.data.get(name) or self.data.get(ANY)


@dataclass(frozen=True)
class DeviceSettings(Rules, Settings):
    """The file of `roleml join`."""

    name: Annotated[str | None, Field(_NAME, "the site's name; by default the broker user")] = None
    labels: Annotated[list[str], "labels that runs can require, such as gpu"] = field(default_factory=list)
    works_for: Annotated[
        list[str] | None,
        Field(_NAMES, "the users whose runs it takes; all without this key, and nobody if it is empty"),
    ] = None
    script: Annotated[str | None, "the site's training script, for runs with 'script'"] = None
    sites: Annotated[
        list[str],
        Field(_NAMES, "the sites of its secure sums; it makes a signing key, and the hub passes on theirs"),
    ] = field(default_factory=list, kw_only=True)
    accept_keys: Annotated[
        str | None, Field(_FINGERPRINT, "accept new and changed keys, if all keys have this fingerprint")
    ] = field(default=None, kw_only=True)
    verify_keys: Annotated[
        bool,
        "false, only if you run the hub yourself: the site has no signing keys and no list of 'sites', but "
        f"still answers only in secure sums. {UNVERIFIED_KEYS_LIMIT}",
    ] = field(default=True, kw_only=True)
    launcher: Annotated[
        str | None, "the command that runs training scripts here, such as torchrun --nproc-per-node 4"
    ] = field(default=None, kw_only=True)
    encoding: Annotated[
        str | None,
        Field(
            Name("an encoding", check_encoding),
            "the encoding of the site's text files, such as cp1252; it takes the place of a run's 'encoding'",
        ),
    ] = field(default=None, kw_only=True)

    def without_login(self) -> DeviceSettings:
        """Return the settings without the keys that may have passwords, for the file of a run's job."""
        return replace(self, broker=None, password=None, proxy=None)

    @property
    def own_folder(self) -> Path:
        """The folder with the site's files."""
        return Path(self.folder or f"roleml-{self.name}").absolute()

    @property
    def has_keys(self) -> bool:
        """True if this site has signing keys, or `verify_keys: false`, which keeps their other effects."""
        return self.verifies_keys is not None

    @property
    def verifies_keys(self) -> bool | None:
        """True if its runs get signing keys, False under `verify_keys: false`, and None with neither."""
        if self.name == HUB:
            return None
        if not self.verify_keys:
            return False
        return True if self.sites or self.key_folder else None

    @property
    def key_folder(self) -> str:
        """The folder with signing keys that the owner has named in a variable, or an empty text."""
        return self.environment.get(KEYS, os.environ.get(KEYS, ""))

    @property
    def least_rows(self) -> int:
        """The effective `min_count`: that of the file, or else 5 with signing keys and 1 without."""
        if self.has_keys:
            return self.min_count or MIN_COUNT_WITH_KEYS
        return self.min_count or 1

    @property
    def withholds_identifiers(self) -> bool:
        """True if runs do not get columns that look like identifiers, as with a new invitation."""
        return IDENTIFIERS in self.environment

    @property
    def rules_of_process(self) -> dict[str, object]:
        """The rules that a run's process keeps. It has to start again if they change."""
        if self.withholds_identifiers:
            return {**self.rules_in_force, "allow_identifiers": self.allow_identifiers}
        return self.rules_in_force

    @property
    def rules_in_force(self) -> dict[str, object]:
        """The rules that limit what a run does, by their keys."""
        rules = {key: getattr(self, key) for key in ("columns", "requires", "epsilon", "max_seconds")}
        least = {"min_count": self.least_rows} if self.least_rows > 1 else {}
        return {**least, **{key: rule for key, rule in rules.items() if rule}}


@dataclass(frozen=True)
class HubSettings(Settings):
    """The file of `roleml hub`. The keys that sites have too apply to the servers of runs."""

    devices: Annotated[
        list[str] | None,
        Field(_NAMES, "who may join; all but the users without this key, and nobody if it is empty"),
    ] = None
    users: Annotated[
        list[str] | None,
        Field(_NAMES, "who may submit runs; everybody without this key, and only admins if it is empty"),
    ] = None
    admins: Annotated[list[str], Field(_NAMES, "users who may see, fetch and stop all runs")] = field(
        default_factory=list
    )

    def of_own_machine(self) -> DeviceSettings:
        """Return the settings with which the hub's machine judges and hosts the servers of runs."""
        return self._own_machine

    @cached_property
    def _own_machine(self) -> DeviceSettings:
        """The result of `of_own_machine`, for which the hub asks many times in a second."""
        return DeviceSettings(**{each.name: getattr(self, each.name) for each in fields(Settings)}, name=HUB)

    def is_user(self, name: str) -> bool:
        """Return True if the hub accepts runs and questions from this name."""
        return self.users is None or name in (*self.users, *self.admins)

    def is_device(self, name: str) -> bool:
        """Return True if a site with this name may join the hub."""
        if self.devices is None:
            return name not in (*(self.users or ()), *self.admins)
        return name in self._device_names

    @cached_property
    def _device_names(self) -> frozenset[str]:
        """The `devices` as a set, since the hub looks all sites up after each new signing key."""
        return frozenset(self.devices or ())


DEVICE_FILE = Record.of(DeviceSettings, "device_file", "the file of a site")
HUB_FILE = Record.of(HubSettings, "hub_file", "the file of a hub")


def read_settings[S: Settings](cls: type[S], file: Path | None, **given: Any) -> S:
    """Read a file, whose paths begin at its folder. ``given`` values replace its keys, unless they are None.

    Raises:
        CommandError, ConfigError: the file cannot be read, or a value is wrong.
    """
    record = HUB_FILE if cls is HubSettings else DEVICE_FILE
    values = {}
    if file is not None:
        document, problems = _load_document(file)
        values = _validate_and_convert(record, document, problems, file.parent, is_file=True)
    values |= _validate_and_convert(record, given, Problems(), Path())
    for path in filter(None, [*values.get("data", {}).values(), values.get("script")]):
        if not exists(Path(path)):
            raise CommandError(f"{path} does not exist")
    for path in values["sandbox"].read if values.get("sandbox") else []:
        if not exists(Path(path)):
            raise CommandError(f"{path} does not exist; correct or remove it in 'read' of the rule 'sandbox'")
    settings = cls(**values)
    if isinstance(settings, DeviceSettings) and not settings.verify_keys:
        _require_no_keys(settings)
    return settings


def _require_no_keys(settings: DeviceSettings) -> None:
    """Raise CommandError if a site with `verify_keys: false` gets keys from outside its file."""
    if settings.accept_keys:
        raise CommandError("a site with 'verify_keys: false' has no keys to accept; remove --accept-keys")
    if settings.key_folder:
        raise CommandError(f"a site with 'verify_keys: false' uses no signing keys; unset {KEYS}")


def read_device_keys(file: Path) -> dict[str, Any]:
    """Return the keys of a site's file as they are written. Raises as `read_settings`."""
    document, problems = _load_document(file)
    _validate_and_convert(DEVICE_FILE, document, problems, file.parent, is_file=True)
    return dict(document)


def read_sandbox_rule(file: Path) -> Sandbox | None:
    """Return the rule `sandbox` of a site's file. Raises as `read_settings`."""
    document, problems = _load_document(file)
    return _validate_and_convert(DEVICE_FILE, document, problems, file.parent, is_file=True).get("sandbox")


def _load_document(file: Path) -> tuple[Any, Problems]:
    """Return the content of a file, and an empty list of problems that knows the places of its keys."""
    with reading(file):
        document, marks = load_with_names(file)
    return checked_content(document or {}, file), Problems(marks)


def _validate_and_convert(
    record: Record, document: Any, problems: Problems, base: Path, *, is_file: bool = False
) -> dict[str, Any]:
    """Check a document against the declared keys in `record`, and return the fields of the settings.

    Relative paths begin at `base`. Raises ConfigError with all `problems`.
    """

    def absolute(path: str) -> str:
        return str((base / Path(path).expanduser()).absolute())

    if isinstance(document, Mapping) and isinstance(document.get("data"), str):
        document = {**document, "data": {ANY: document["data"]}}
    if isinstance(document, Mapping) and isinstance(document.get("name"), str):
        document = {**document, "name": with_host(document["name"])}
    record.check(document, (), problems)
    if is_file and isinstance(document, Mapping) and document.get("hours", True) in (None, []):
        problems.add(("hours",), "it has no period; name one, or remove the key to work at all times")
    for key in ("sandbox", "verify_keys"):
        if is_file and isinstance(document, Mapping) and document.get(key, True) is None:
            problems.add((key,), "it has no value; write true or false")
    problems.raise_if_any()
    values = without_empty(document)
    values |= read_rules(values, problems)
    if values.get("verify_keys") is False:
        for key in filter(values.get, ("sites", "accept_keys")):
            problems.add(
                (key,), "a site with 'verify_keys: false' has no signing keys; remove one of the two"
            )
    if "launcher" in values:
        try:
            search_path = values.get("environment", {}).get("PATH")
            values["launcher"] = shlex.join(launcher_command(values["launcher"], search_path, base))
        except ValueError as error:
            problems.add(("launcher",), str(error))
    for variable in (spool.FROM_MB, spool.LIMIT_MB):
        try:
            spool.size_in(values.get("environment", {}), variable)
        except ValueError as error:
            problems.add(("environment", variable), str(error), at_value=True)
    problems.raise_if_any()
    if is_file:
        values = {key: [] for key in _ADMITTING if key in document} | values
    sandbox = values.pop("sandbox", False)
    if sandbox is True:
        values["sandbox"] = Sandbox()
    elif sandbox is not False:
        values["sandbox"] = Sandbox(list(map(absolute, sandbox.get("read") or ())))
    if "log_format" in values:
        values["log_format"] = values["log_format"].lower()
    if "data" in values:
        values["data"] = {name: absolute(path) for name, path in values["data"].items()}
    return values | {key: absolute(values[key]) for key in ("folder", "script") if key in values}
