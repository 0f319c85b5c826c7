"""A submitted run: its configuration, its code, and the signature of both."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.experiments.experiment import CONDUCTOR, Experiment
from roleml.hub.common.formats import checked_content
from roleml.hub.common.messages import HUB, from_mapping
from roleml.hub.common.signatures import sign
from roleml.library.conductor.clients import ClientNames
from roleml.library.conductor.fleet import FleetOptions
from roleml.library.conductor.types import validate_run_spec_template
from roleml.messaging.codec import Body, Codec
from roleml.messaging.exceptions import DecodeError
from roleml.runs.settings import settings as values_in
from roleml.shared.usage import CommandError

#: The name of the actor that records a run, and all names that no device may have.
RECORDER = "hub-recorder"
RESERVED = (HUB, CONDUCTOR, RECORDER, "server")
MOST_BYTES = 8 << 20
#: Each machine makes the configurations of all actors, so a file of a large simulation would block them all.
MOST_ACTORS = 10_000
#: Placeholders in a study from the short form: all devices, the data with the following name, and the script.
CLIENTS, DATA, SCRIPT = ClientNames.ALL, "$data:", "$script"
#: the beginning of the placeholder for the devices with a label: see `ClientNames.labelled`
_LABELLED = f"{CLIENTS}@"
#: The submitter's script among the files of a study.
SCRIPT_FILE = "submitted-script.py"
#: The keys of an actor that a run decides. The machine decides the others, such as folders and the broker.
_KEYS = (
    "name",
    "roles",
    "relationships",
    "relationship_links",
    "contacts",
    "seed",
    "element_preset",
    "collective_implementor",
)


class NoSampleError(FileNotFoundError):
    """A training has neither a schema, nor data on the submitter's machine."""


@dataclass(frozen=True)
class Study:
    """The content of a submission."""

    name: str
    #: a complete configuration; each machine derives its actors from it
    config: dict[str, Any]
    #: the actors that need a device; empty if each device is a client under its own name
    actors: list[str]
    #: the configuration with all defaults, for `Run.settings`
    settings: Any = None
    #: the names of the submitter's own modules, and their files if the run is signed
    modules: list[str] = field(default_factory=list)
    files: dict[str, bytes] = field(default_factory=dict)
    nonce: str = field(default_factory=lambda: secrets.token_hex(8))
    #: the short form that `config` stands for, and the description of the model for `predictor.json`
    short: dict[str, Any] | None = None
    predictor: dict[str, Any] | None = None
    #: the code that the run uses, as a simulation would record it: each module with its name in `files`
    used: dict[str, str] = field(default_factory=dict)
    #: the `honours` of each class of roles that the submitter has. They only serve for an early refusal
    honours: dict[str, list[str]] = field(default_factory=dict)
    #: the submitter's statement of what the run is for, in plain text, for the owners who approve it
    purpose: str = ""

    @cached_property
    def fleet(self) -> FleetOptions:
        return FleetOptions(**without_empty(self.config.get("fleet") or {}))

    @property
    def texts(self) -> set[str]:
        """All keys and values in the configuration that are texts."""
        values = values_in(self.config)
        return {text for each in values for text in (*each.path, each.value) if isinstance(text, str)}

    @property
    def labels(self) -> list[str]:
        """The labels by which the run divides its devices."""
        found = () if self.actors else (text.partition("/")[0] for text in self.texts)
        return sorted({each.removeprefix(_LABELLED) for each in found if each.startswith(_LABELLED)})

    def with_labels(self, labelled: Mapping[str, Sequence[str]]) -> Study:
        """Return the study in which each of these labels stands for its devices."""
        devices: dict[str, list[str]] = {}
        for label, names in labelled.items():
            for name in names:
                devices.setdefault(name, []).append(label)
        return replace(self, config=_resolved(self.config, _LABELLED, devices)) if labelled else self

    def experiment(self, hosts: Mapping[str, str], code: Path = Path()) -> Experiment:
        """Return the experiment for these devices, whose modules are in the folder ``code``."""
        config = self.config if self.actors else _with_clients(self.config, list(hosts))
        return Experiment(code / f"{self.name}.yaml", config)

    def configs(self, hosts: Mapping[str, str]) -> dict[str, dict[str, Any]]:
        """Return the configurations of the actors that take part, in the order of their start."""
        left_out, configs = set(self.actors) - hosts.keys(), {}
        for name, config in self.experiment(hosts).complete_configs().items():
            if name not in left_out:
                configs[name] = {key: config[key] for key in _KEYS if key in config}
                configs[name]["relationships"] = {
                    relationship: [each for each in members if each.actor_name not in left_out]
                    for relationship, members in config["relationships"].items()
                }
        return configs

    def configs_for(self, machine: str, hosts: Mapping[str, str]) -> dict[str, dict[str, Any]]:
        """Return the configurations of one machine. Without ``hosts``, all that it might get."""
        device = "device" if machine == HUB else machine
        hosts = hosts or dict.fromkeys(self.actors or [device], device)
        return {name: each for name, each in self.configs(hosts).items() if hosts.get(name, HUB) == machine}


@dataclass(frozen=True)
class Submission:
    """An encoded study, with its signature if it has one."""

    content: bytes
    signature: bytes = b""

    @staticmethod
    def of(study: Study, key_file: Path | None = None) -> Submission:
        content = _encoded(asdict(study))
        return Submission(content, sign(content, key_file) if key_file else b"")

    @staticmethod
    def unpack(packed: bytes) -> Submission:
        """Undo `pack`, and check the form. Nothing is imported. Raises ValueError for an invalid one."""
        if len(packed) > MOST_BYTES:
            raise ValueError(f"a run may have {MOST_BYTES >> 20} MiB of settings and code")
        try:
            submission = from_mapping(Submission, _decoded(packed))
            study = submission.study
        except CommandError as error:
            raise ValueError(str(error)) from error
        except (DecodeError, TypeError) as error:
            raise ValueError(f"this is not a submission: {error}") from error
        validate_run_spec_template(study.config)  # which refuses short forms, whose expansion runs code
        profiles = [
            each for key in study.config if key.startswith("profiles") for each in study.config[key] or ()
        ]
        if sum(each.get("count") or 1 for each in profiles) > MOST_ACTORS:
            raise ValueError(f"a submitted run may have at most {MOST_ACTORS} actors")
        if (
            any(Path(name).is_absolute() or ".." in Path(name).parts for name in (*study.files, *study.used))
            or "/" in study.name
        ):
            raise ValueError("a file of the run is outside of its folder")
        return submission

    def pack(self) -> bytes:
        return _encoded(asdict(self))

    @cached_property
    def study(self) -> Study:
        return from_mapping(Study, _decoded(self.content))

    @cached_property
    def digest(self) -> str:
        return hashlib.sha256(self.content + self.signature).hexdigest()[:32]


def _with_clients(config: Mapping[str, Any], names: list[str]) -> dict[str, Any]:
    """Replace the numbered clients of the short form, and their pattern, by the devices."""
    others = [each for each in config["profiles"] if each["name"] != "client"]
    resolved = _resolved(config, CLIENTS, dict.fromkeys(names, ()))
    return {**resolved, "profiles": [*({"name": name} for name in names), *others]}


def _resolved(value: Any, start: str, devices: Mapping[str, Sequence[str]]) -> Any:
    """Replace the placeholders that begin with `start`, given the labels of each device."""
    if isinstance(value, Mapping):
        return {
            _resolved(key, start, devices): _resolved(each, start, devices) for key, each in value.items()
        }
    if isinstance(value, list):
        return [_resolved(each, start, devices) for each in value]
    if not isinstance(value, str) or not value.startswith(start):
        return value
    pattern, slash, role = value.partition("/")
    return (ClientNames.resolved(pattern, devices) or pattern) + slash + role


def _encoded(value: Any) -> bytes:
    return bytes(Codec().encode(value).to_frame())


def _decoded(frame: bytes) -> Any:
    return checked_content(Codec().decode(Body.from_frame(frame)), "the submission")
