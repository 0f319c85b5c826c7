"""The optional packages, and the extras of RoleML that install them."""

from __future__ import annotations

EXTRAS = {
    "PIL": "images",
    "cloudpickle": "pickle",
    "cryptography": "secure",
    "datasets": "datasets",
    "dp_accounting": "privacy",
    "gevent": "virtual",
    "jax": "jax",
    "keras": "keras",
    "lightning": "lightning",
    "matplotlib": "plot",
    "mlflow": "mlflow",
    "mlxtend": "mnist",
    "numpy": "numpy",
    "opacus": "records",
    "openpyxl": "tables",
    "optuna": "search",
    "peft": "lora",
    "prometheus_client": "prometheus",
    "psutil": "metrics",
    "pyarrow": "tables",
    "rich": "cli",
    "safetensors": "torch",
    "scipy": "digits",
    "shtab": "completion",
    "sklearn": "digits",
    "tensorboardX": "tensorboard",
    "torch": "torch",
    "torchvision": "vision",
    "transformers": "lora",
    "viztracer": "profiling",
    "wandb": "wandb",
    "xgboost": "xgboost",
}
"""The smallest extra for each module."""


def missing_extra(error: BaseException) -> str | None:
    """Return what to install if this is Python's error for a missing optional package, or else None."""
    if not isinstance(error, ModuleNotFoundError) or error.name not in EXTRAS:
        return None
    return f"{error.name} is not installed: pip install 'roleml[{EXTRAS[error.name]}]'"
