"""Import of the objects that a configuration names, with a report of failed imports and their reasons."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import (
    ConfigError,
    FailedImportError,
    MissingModuleError,
    MissingNameError,
    Problems,
    places_in_code,
)
from roleml.shared.applications import hidden_file
from roleml.shared.importing import load_definition

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


#: placeholder for an object that could not be imported
MISSING: Any = object()


def resolve(target: Any, path: KeyPath, problems: Problems) -> Any:
    """Import the object named `target`. On failure, add a problem and return `MISSING`.

    Any `target` that is not a string is returned as it is.
    """
    if not isinstance(target, str):
        return target
    try:
        return load_definition(target)
    except ModuleNotFoundError as error:
        if error.name is not None and f"{target}.".startswith(f"{error.name}."):
            problems.add(path, str(error), MissingModuleError, at_value=True)
        else:
            problems.add(path, _failed(target, error), FailedImportError, at_value=True, cause=error)
    except ValueError as error:
        problems.add(path, str(error), ConfigError, at_value=True)
    except AttributeError as error:
        if str(error).startswith(f"cannot import {target!r}"):
            problems.add(path, str(error), MissingNameError, at_value=True)
        else:
            problems.add(path, _failed(target, error), FailedImportError, at_value=True, cause=error)
    except Exception as error:  # noqa: BLE001  # one failing module must not hide other problems
        problems.add(path, _failed(target, error), FailedImportError, at_value=True, cause=error)
    return MISSING


def _failed(target: str, error: Exception) -> str:
    told = f"importing {target!r} failed with {type(error).__name__}: {error}"
    # The text of a SyntaxError already has its location, and the traceback does not.
    if places := places_in_code(error):
        told = f"{told} (at {places[-1][0]})"
    module = getattr(error, "obj", None) if isinstance(error, AttributeError) else error
    hidden = hidden_file(getattr(module, "__name__", None) or getattr(module, "name", None) or "")
    return f"{told}; {hidden}" if hidden else told
