"""The option `devices`: the device of all clients, patterns of actors with their devices, or a file."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import ConfigError, Problem, Problems
from roleml.experiments.device_profiles import DEVICE, DEVICES, PROFILES, absolute_traces, check_devices
from roleml.library.conductor.clients import ClientNames
from roleml.shared.usage import CommandError, reading

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath

__all__ = ["ClientDevices", "devices_section"]


class ClientDevices:
    """The type of the option."""

    def accepts(self, value: Any) -> bool:
        return isinstance(value, str | Mapping)

    def expected(self) -> str:
        return f"one of {', '.join(PROFILES)}, the keys of a device, patterns with devices, or a YAML file"

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        if not self.accepts(value):
            problems.add(path, f"expected {self.expected()}", at_value=True)
        elif not _is_file(value):
            (DEVICES.value if _is_one_device(value) else DEVICES).check(value, path, problems)

    def schema(self) -> dict[str, Any]:
        file = {"type": "string", "pattern": r"\.ya?ml$"}
        return {"anyOf": [DEVICES.value.schema(), DEVICES.schema(), file]}


def devices_section(value: Any, folder: Path, path: KeyPath) -> dict[str, Any]:
    """Return the section `devices` for a valid option at `path`. Relative paths start at `folder`.

    Raises:
        ConfigError: the option names a file that cannot be read, or that has errors.
    """
    if not _is_file(value):
        return dict(absolute_traces({ClientNames.ALL: value} if _is_one_device(value) else value, folder))
    from roleml.shared.yaml_files import load_yaml_with_marks

    file = folder / Path(value).expanduser()
    try:
        with reading(file):
            devices, marks = load_yaml_with_marks(file)
    except CommandError as error:
        raise ConfigError(Problem(path, str(error), ConfigError, None, error)) from error
    check_devices(devices or {}, marks)
    return dict(absolute_traces(devices or {}, file.parent, marks))


def _is_file(value: Any) -> bool:
    return isinstance(value, str) and value.endswith((".yaml", ".yml"))


def _is_one_device(value: str | Mapping[str, Any]) -> bool:
    """Tell a device from patterns. A device with misspelt keys still has numbers or lists as its values."""
    return isinstance(value, str) or any(
        key in DEVICE.fields or isinstance(each, int | float | list) for key, each in value.items()
    )
