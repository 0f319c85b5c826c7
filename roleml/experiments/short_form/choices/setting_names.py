"""The meaning of a name in `--set`: an option of the section `federated` or `statistics`, or another key.

A short name such as `window` may fit both. It is then rejected, unless it is in `_OWNERS_OF_SHORT_NAMES`.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from roleml.experiments.short_form.choices.options import form_of, with_part
from roleml.runs.settings import Setting, SettingError, unset_arguments
from roleml.runs.settings import settings as settings_in
from roleml.shared.importing import importing_from

#: These options keep their short names, whatever else a file has. Add none: a user's key would lose its name.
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
#: the options whose keys come from the data, such as the names of columns, and are not settings
_KEYED_BY_DATA = ("types", "rename", "valid", "missing", "ranges", "bins", "schema", "division")


def separate_options(
    config: Mapping[str, Any], settings: Mapping[str, Any], sources: Sequence[str]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Divide `--set` overrides into new options for the `federated` or `statistics` section, and the rest.

    A dotted name, such as `model_args.hidden`, changes one key inside the option's value in `config`.
    `sources` are the folders from which the user's classes are imported.

    Raises:
        SettingError: a short name fits both an option and another key.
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

    for name in contested:
        changed = {**config, form.name: {**config[form.name], **options}}
        paths = _user_keys_called(name, changed, settings.keys() - {name}, sources)
        if paths:
            choices = " or ".join(map(repr, [f"{form.name}.{name}", *paths]))
            raise SettingError(f"{name!r} is ambiguous; write {choices}")
        options[name] = remaining.pop(name)
    return options, remaining


def _user_keys_called(
    name: str, config: Mapping[str, Any], other_names: Collection[str], sources: Sequence[str]
) -> list[str]:
    """Return the dotted paths of the user's keys that have the name of the option `name`.

    If the file sets neither such a key nor the option, these are the arguments of its classes with that name.
    A key that one of the `other_names` in `--set` changes does not count.
    """
    section_name = form_of(config).name
    keys = _settable_keys(config)
    namesakes = [key for key in keys if key.names[-1] == name and key.names != (section_name, name)]
    if not namesakes and config[section_name].get(name) is None:
        with importing_from(sources):
            namesakes = list(unset_arguments(name, keys))
    return [
        ".".join(key.names).removeprefix(f"{section_name}.")
        for key in namesakes
        if not any(map(key.called, other_names))
    ]


def _settable_keys(config: Mapping[str, Any]) -> list[Setting]:
    """Return the keys of a shorthand configuration, without the names of columns."""
    section_name = form_of(config).name
    section = {name: value for name, value in config[section_name].items() if name not in _KEYED_BY_DATA}
    keys = settings_in({**config, section_name: section})
    # an option with the name of a key of the section `experiment` sets that key
    return [key for key in keys if key.names[:-1] != ("experiment",)]
