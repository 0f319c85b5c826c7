"""A submission from the file of a run. This is the only step that needs the submitter's machine."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from roleml.core.builders.errors import Problems, require_mapping
from roleml.core.builders.value_types import without_empty
from roleml.experiments.experiment import Experiment
from roleml.experiments.keys import with_all_defaults, with_old_stack_key
from roleml.experiments.saved_model import describe_model
from roleml.experiments.short_form.options import FEDERATED, STUDY, TRAINING, check_options, is_short
from roleml.hub.common.submission import MOST_BYTES, SCRIPT_FILE, Study, Submission
from roleml.hub.site_rules.proposal import class_of
from roleml.library.conductor.fleet import FLEET, FleetOptions
from roleml.library.conductor.helpers import match_actors
from roleml.names import with_released_names
from roleml.runs.json_values import plain
from roleml.runs.settings import settings as values_in
from roleml.runs.user_code import own_code
from roleml.shared.importing import as_class, importing_from
from roleml.shared.module_files import imports_of, installed_at
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import Marks, load_yaml_with_marks

logger = logging.getLogger("roleml.hub")


def read_submission(
    file: Path, *, key_file: Path | None = None, settings: Mapping[str, Any] | None = None, **fleet: Any
) -> Submission:
    """Read a run configuration. With a key, add the modules beside it that it needs, and sign all.

    ``settings`` are those of `Experiment.changed`. ``fleet`` replaces keys of `FleetOptions`.

    Raises:
        CommandError, ConfigError: the file is wrong, or cannot run on standing devices.
    """
    return Draft.read(file, key_file, settings or {}, fleet).submission()


@dataclass(frozen=True)
class Draft:
    """The file of a run with the submitter's changes, before it is compiled. See `read_submission`."""

    file: Path
    config: Mapping[str, Any]
    marks: Marks | None
    key_file: Path | None
    settings: Mapping[str, Any]
    purpose: str = ""

    @staticmethod
    def read(
        file: Path,
        key_file: Path | None,
        settings: Mapping[str, Any],
        fleet: Mapping[str, Any],
        purpose: str = "",
    ) -> Draft:
        with reading(file):
            document, marks = load_yaml_with_marks(file)
        require_mapping(document, marks)
        problems, wishes = Problems(marks), [document.get("fleet") or {}, without_empty(fleet)]
        for wish in wishes:
            FLEET.check(wish, ("fleet",), problems)
        problems.raise_if_any()
        return Draft(file, {**document, "fleet": wishes[0] | wishes[1]}, marks, key_file, settings, purpose)

    @property
    def fleet(self) -> FleetOptions:
        return FleetOptions(**without_empty(self.config["fleet"]))

    @property
    def options(self) -> dict[str, Any]:
        """The section `federated`, with the settings that change it. Raises ConfigError if it is wrong."""
        changes = {name.removeprefix(f"{FEDERATED}."): value for name, value in self.settings.items()}
        check_options(self.config, self.marks)
        options = self.config[FEDERATED] | {
            key: each for key, each in changes.items() if key in TRAINING.fields
        }
        check_options({FEDERATED: options})
        return dict(options)

    def with_schema(self, schema: Mapping[str, Any]) -> Draft:
        return replace(self, settings={**self.settings, "schema": schema})

    def as_study(self, options: Mapping[str, Any]) -> Draft:
        """Return the draft of a section `statistics` for the same devices."""
        config = {STUDY.name: options, "fleet": self.config["fleet"]}
        return Draft(
            self.file.with_stem(f"{self.file.stem}-schema"), config, None, self.key_file, {}, self.purpose
        )

    def submission(self) -> Submission:
        return _submission(
            self.file, self.config, self.marks, self.key_file, dict(self.settings), self.purpose
        )


def _submission(
    file: Path,
    config: Mapping[str, Any],
    marks: Marks | None,
    key_file: Path | None,
    settings: dict[str, Any],
    purpose: str,
) -> Submission:
    script = None
    if short := is_short(config):
        from roleml.hub.at_user.short_form import for_devices  # needs NumPy

        experiment, script = for_devices(file.absolute(), config, marks, settings)
    else:
        experiment = Experiment(file.absolute(), config, marks).changed(settings=settings)
    if experiment.track:
        logger.warning("'track' has no effect on a submitted run; roleml fetch gets its metrics")
    if experiment.stack > 1:
        logger.warning("'stack' has no effect on a submitted run; each device trains alone")
    if experiment.devices:
        logger.warning("simulated devices have no effect on a submitted run")
    if experiment.clock != "real":
        raise CommandError("a submitted run has real devices, and so real time; remove 'clock: virtual'")
    if experiment.seed == -1:  # all machines need the same one
        experiment = experiment.changed(seed=secrets.randbits(31))
    with importing_from(experiment.sources):
        _require_commands(experiment)
        experiment = experiment.with_run_seed()
        config = with_old_stack_key(with_released_names(dict(experiment.config)))
        described = plain(with_all_defaults(config))
        honours = _honours(config)
        used = own_code(experiment.sources, {**config, "script": str(script or "")}) if key_file else {}
    texts = [text for each in values_in(config) for text in (each.value, each.names[-1])]
    files = _modules([text for text in texts if isinstance(text, str) and "." in text], experiment.sources)
    if script is not None:
        files |= {
            SCRIPT_FILE: script.read_bytes(),
            **_modules([*imports_of(str(script))], [str(script.parent)]),
        }
    modules = sorted({Path(name).parts[0].removesuffix(".py") for name in files})
    names = {content: name for name, content in files.items()}
    study = Study(
        experiment.name,
        config,
        [],
        described,
        modules,
        files if key_file else {},
        short=with_released_names(plain(experiment.short)),
        # a short form has its schema, and the data of any other run are not those of the devices
        predictor=plain(describe_model(experiment, read=short)),
        used={name: names[content] for name, content in used.items() if content in names},
        honours=honours,
        purpose=purpose,
    )
    submission = Submission.of(
        study if short else replace(study, actors=_on_devices(study, experiment)), key_file
    )
    if len(submission.pack()) > MOST_BYTES:
        raise CommandError(f"the code of {file} exceeds {MOST_BYTES >> 20} MiB; install it on the devices")
    return submission


def _honours(config: Mapping[str, Any]) -> dict[str, list[str]]:
    """Return the rules of a site that each class of roles lists, unless only the devices have the class."""
    found = {}
    actors = (each for each in config["roles"].values() if isinstance(each, Mapping))
    for name in sorted({class_of(role) for roles in actors for role in roles.values()}):
        with suppress(Exception):  # a module may raise anything; the run reports that
            found[name] = list(map(str, vars(as_class(name)).get("honours", ())))
    return found


def _require_commands(experiment: Experiment) -> None:
    if not experiment.conducted or not experiment.commands:
        raise CommandError(
            f"{experiment.path.name} does not say when the run ends; a submitted run needs 'roles', and "
            "commands such as experiment: {commands: [call coordinator run]}"
        )
    if experiment.conductor_deploys():
        raise CommandError("the hub deploys a submitted run; remove the method 'deploy' from its Conductor")


def _on_devices(study: Study, experiment: Experiment) -> list[str]:
    wish = study.fleet
    actors = match_actors(experiment.actor_names, wish.actors)
    if not actors:
        raise CommandError(
            f"no actor matches {wish.actors}; name those for devices with fleet: {{actors: PATTERN}}"
        )
    if (wish.at_least or 0) > len(actors):
        raise CommandError(f"'at_least' is {wish.at_least}, but only {len(actors)} actors run on devices")
    return actors


def _modules(names: list[str], folders: Sequence[str]) -> dict[str, bytes]:
    """Return the files of the modules and packages with which these names begin, and of their imports."""
    seen, files = set(), {}
    while names:
        top = names.pop().partition(".")[0]
        if top in seen or not top.isidentifier() or installed_at(top):
            continue
        seen.add(top)
        for folder in map(Path, reversed(folders)):
            for file in [*folder.glob(f"{top}.py"), *folder.glob(f"{top}/**/*.py")]:
                files[file.relative_to(folder).as_posix()] = file.read_bytes()
                names += imports_of(str(file))
    return files
