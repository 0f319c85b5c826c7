"""The meaning of a name in `--set`: an option of the section `federated` or `statistics`, or another key.

A short name such as `window` may fit both. It means what it meant in the first release that could read the
file, so a new option never takes such a name from a key of the user.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from typing import Any

from roleml.core.logs import warn_once
from roleml.experiments.short_form.choices.options import form_of, with_part
from roleml.runs.settings import Setting, SettingError, unset_arguments
from roleml.runs.settings import settings as settings_in
from roleml.shared.importing import importing_from

logger = logging.getLogger("roleml.simulation")

#: The options of 1.1.0. Released programs rely on their short names, whatever else a file has. Add none.
_OWNERS_OF_SHORT_NAMES = frozenset(
    """
    accumulate algorithm alpha architecture at_least augment baselines batch_size bins by checkpoint classes
    classes_per_client clients clip clock columns data dates deadline_s decimal delimiter delta device devices
    division downloads drop_last each encoding enough epochs epsilon evaluate extremes files fit grey group
    header ignore ignore_index keep launcher loader_workers local_steps loss lr max_busy_s max_grad_norm
    max_seconds merger metric metric_mode min_count missing model model_args normalize of optimizer patience
    per_round pixel_range precision prefetch quantiles ranges raw reader rename resume rounds scale_pixels
    scale_target schema scores script script_args seed seeded_noise separate_actors sheet shuffle size sizes
    stack start_from target task test test_only text time_column track transforms types updates validate_every
    validation wait_for_lost workers
    """.split()
)
#: the options that 1.2.0 has added
_OPTIONS_OF_1_2 = frozenset(
    """
    anomalies anomaly_quantile channel_axis horizon reconstruct reread_streams series stride valid window
    """.split()
)
#: the options whose class the generated roles do not name as `type`, so that no release found its arguments
_WITH_HIDDEN_ARGUMENTS = ("architecture", "epochs", "lr", "optimizer")
#: the options whose keys come from the data, such as the names of columns, and are not settings
_KEYED_BY_DATA = ("types", "rename", "valid", "missing", "ranges", "bins", "schema", "division")


def separate_options(
    config: Mapping[str, Any], settings: Mapping[str, Any], sources: Sequence[str]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Divide `--set` overrides into new options for the `federated` or `statistics` section, and the rest.

    A dotted name, such as `model_args.hidden`, changes one key inside the option's value in `config`.
    `sources` are the folders from which the user's classes are imported.

    Raises:
        SettingError: a short name fits an option and another key, both are set, and no release has chosen.
    """
    form = form_of(config)
    contested = [name for name in settings if name in form.fields and name not in _OWNERS_OF_SHORT_NAMES]
    options: dict[str, Any] = {}
    remaining = dict(settings)

    def set_inner_key(name: str, dotted_path: str) -> None:
        """Move a setting to `options`, if its path leads into an option whose keys can be set."""
        option, _, inner_key = dotted_path.removeprefix(f"{form.name}.").partition(".")
        if inner_key and option in form.fields:
            old_value = options.get(option, config[form.name].get(option))
            new_value = with_part(option, old_value, inner_key, remaining[name])
            if new_value is not None:
                options[option] = new_value
                del remaining[name]

    for name in settings:
        option = name.removeprefix(f"{form.name}.")
        if option in form.fields and name not in contested:
            options[option] = remaining.pop(name)
    for name in settings:
        set_inner_key(name, name)

    def changed_config() -> dict[str, Any]:
        return {**config, form.name: {**config[form.name], **options}}

    def user_keys(name: str) -> list[str]:
        other_names = [other for other in settings if other != name]
        return _user_keys_called(name, changed_config(), other_names, sources)

    # The names that can only be options come first, since they may decide the meaning of the others.
    for name in sorted(contested, key=lambda name: bool(user_keys(name))):
        paths = user_keys(name)
        in_full = f"{form.name}.{name}"
        section = changed_config()[form.name]
        if not paths:
            options[name] = remaining.pop(name)
        elif name in _OPTIONS_OF_1_2 and _is_of_1_2(section) and in_full not in settings:
            options[name] = remaining.pop(name)
            others = " or ".join(map(repr, paths))
            warn_once(
                logger, f"{name!r} sets {in_full!r}, and not {others}; write the full name that you mean"
            )
        elif section.get(name) is not None:
            raise SettingError(f"{name!r} is ambiguous; write {' or '.join(map(repr, [in_full, *paths]))}")
        elif len(paths) == 1:
            set_inner_key(name, paths[0])
    return options, remaining


def _user_keys_called(
    name: str, config: Mapping[str, Any], other_names: Sequence[str], sources: Sequence[str]
) -> list[str]:
    """Return the dotted paths of the user's keys that have the name of the option `name`.

    If the file has neither, these are the unset arguments that the last release without the option found.
    A key that one of the `other_names` in `--set` changes does not count.
    """
    section_name = form_of(config).name
    keys = _settable_keys(config)
    namesakes = [key for key in keys if key.names[-1] == name and key.names != (section_name, name)]
    if not namesakes and _predates_option(config, name):
        with importing_from(sources):
            namesakes = list(unset_arguments(name, [key for key in keys if _shows_arguments(key)]))
    return [
        ".".join(key.names).removeprefix(f"{section_name}.")
        for key in namesakes
        if not any(map(key.called, other_names))
    ]


def _is_of_1_2(section: Mapping[str, Any]) -> bool:
    """Return True if 1.2.0 is the first release that has all options of a section."""
    return (
        bool(section.keys() & _OPTIONS_OF_1_2) and section.keys() <= _OWNERS_OF_SHORT_NAMES | _OPTIONS_OF_1_2
    )


def _predates_option(config: Mapping[str, Any], name: str) -> bool:
    """Return True if the last release without the option `name` had all options of a configuration."""
    known = _OWNERS_OF_SHORT_NAMES if name in _OPTIONS_OF_1_2 else _OWNERS_OF_SHORT_NAMES | _OPTIONS_OF_1_2
    return known.issuperset(config[form_of(config).name])


def _shows_arguments(key: Setting) -> bool:
    """Return False if the releases could not set an omitted argument of the class that a key names."""
    if key.names == ("federated", "algorithm"):  # without options, the generated roles have only its name
        return isinstance(key.value, Mapping) and bool(key.value.get("options"))
    return key.names[:2] not in [("federated", option) for option in _WITH_HIDDEN_ARGUMENTS]


def _settable_keys(config: Mapping[str, Any]) -> list[Setting]:
    """Return the keys of a shorthand configuration, without the names of columns."""
    section_name = form_of(config).name
    section = {name: value for name, value in config[section_name].items() if name not in _KEYED_BY_DATA}
    keys = settings_in({**config, section_name: section})
    # an option with the name of a key of the section `experiment` sets that key
    return [key for key in keys if key.names[:-1] != ("experiment",)]
