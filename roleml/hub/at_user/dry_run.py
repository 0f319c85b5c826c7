"""The check of a training whose schema only the sites can tell, before they are asked for it.

The training is packed with invented schemas. An error that none of them avoids or changes is the submitter's.
"""

from __future__ import annotations

import logging
import traceback
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from roleml.core.actor import rng_state
from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.attachments import Attachments
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.schema_study import with_series_options
from roleml.hub.common.submission import Submission
from roleml.library.data.common.options import listed
from roleml.library.data.common.schema import Input, Schema
from roleml.library.data.common.strings import name_of
from roleml.shared.usage import CommandError


def dry_run(draft: Draft) -> Submission | None:
    """Return a draft's submission for an invented schema, or None if its model needs the real one.

    Raises:
        CommandError, ConfigError: the training is wrong, whatever data the sites have.
    """
    options = draft.options
    attachments = Attachments(sends_pretrained=False)
    attachments.detach(options.get("model"))
    draft.require_key_for(attachments.objects)
    tasks = ["classification", "regression"]
    if options.get("horizon") or options.get("target") is False:
        tasks = ["regression"]
    if options.get("reader"):
        tasks += ["multilabel", "custom", "text"]
    errors: dict[str, list[Exception]] = {}
    with _without_warnings(), rng_state.preserved():
        for task in listed(options.get("task")) or tasks:
            for schema in _invented_schemas(options, task):
                try:
                    return draft.with_options(schema=schema.to_dict()).submission()
                except (CommandError, ConfigError) as error:
                    errors.setdefault(task, []).append(error)
                except AssertionError, ArithmeticError, LookupError, RuntimeError:
                    return None  # the user's model rejects the invented sizes
    for first, *others in errors.values():
        if _is_raised_by_model(first) or any(str(other) != str(first) for other in others):
            return None
    raise next(iter(errors.values()))[0]


def _invented_schemas(options: Mapping[str, Any], task: str) -> Iterator[Schema]:
    """Yield schemas of a task that differ in all that the options leave open, such as the input size."""
    target = list(map(str, listed(options.get("target")))) or ["y"]
    for size in (2, 3):
        schema = Schema(task, shape=(size,), target=target)
        if task == "regression":
            schema = replace(schema, target_mean=[0.0] * len(target), target_std=[1.0] * len(target))
        elif task in ("classification", "multilabel"):
            schema = replace(
                schema, classes=list(map(name_of, listed(options.get("classes")) or range(size)))
            )
            schema = replace(schema, class_counts=(1,) * len(schema.classes))
        if options.get("reader"):  # it may also return images or texts
            yield from (replace(schema, shape=shape) for shape in ((size,), (3, 32, 32), ()))
        else:
            names = [f"x{number}" for number in range(size)] + (target if options.get("horizon") else [])
            yield with_series_options(
                replace(schema, inputs=[Input(name, "number") for name in names]), options
            )


def _is_raised_by_model(error: BaseException) -> bool:
    """Return True if an error began in other code than RoleML's, which may need certain sizes."""
    while error.__cause__ is not None:
        error = error.__cause__
    if isinstance(error, ImportError | SyntaxError | OSError):
        return False
    modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)]
    return bool(modules) and not modules[-1].startswith("roleml.")


@contextmanager
def _without_warnings() -> Iterator[None]:
    """Silence RoleML's warnings within a block. The real submission gives those that hold."""
    logger = logging.getLogger("roleml")
    level = logger.level
    logger.setLevel(logging.ERROR)
    try:
        yield
    finally:
        logger.setLevel(level)
