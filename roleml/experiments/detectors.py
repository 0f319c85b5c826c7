"""The defaults of an anomaly detector, for the data of handwritten roles."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.library.data.common.options import detector_defaults
from roleml.runs.settings import replaced, settings
from roleml.shared.collections.nested import value_at


def with_detector_defaults(config: Any) -> Any:
    """Return a configuration in which each element `data` has its `detector_defaults` written out."""
    for setting in list(settings(config)):
        reading = value_at(setting.value, "constructor_args")
        if value_at(setting.value, "constructor") == "data" and isinstance(reading, Mapping):
            for name, value in detector_defaults(reading).items():
                config = replaced(config, (*setting.path, "constructor_args", name), value)
    return config


def lacks_detector_defaults(config: Any) -> bool:
    """Return True for the stored settings of a run that began without these defaults."""
    return with_detector_defaults(config) is not config
