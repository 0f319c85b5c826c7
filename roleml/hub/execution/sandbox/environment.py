"""The variables that a run in a sandbox inherits from the environment of the machine's owner."""

from __future__ import annotations

import os

from roleml.hub.common.variables import SETTING_VARIABLES

_INHERITED = frozenset(
    [
        *SETTING_VARIABLES,
        *"ROLEML_IDENTIFIERS ROLEML_LOADER_WORKERS ROLEML_FORK USE_HUB_KERNELS".split(),
        *"KERAS_BACKEND KERAS_HOME KERAS_TORCH_DEVICE JAX_PLATFORMS TOKENIZERS_PARALLELISM".split(),
        *"HOME PATH USER LOGNAME LANG LC_ALL LC_CTYPE".split(),
        *"PYTHONHOME PYTHONHASHSEED PYTHONUNBUFFERED PYTHONUTF8 PYTHONIOENCODING PYTHONWARNINGS".split(),
        *"PYTHONNOUSERSITE PYTHONUSERBASE PYTHONPYCACHEPREFIX PYTHONDONTWRITEBYTECODE".split(),
    ]
)


def inherited_variables() -> dict[str, str]:
    """Return the settings in this process's environment, without any login or token."""
    settings = {name: value for name, value in os.environ.items() if name in _INHERITED}
    return {"HF_HUB_OFFLINE": "1", **settings}  # or else each cached model first waits for the network
