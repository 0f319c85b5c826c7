"""The flags with which `predict` and `export` load the model of a run, and the errors of doing so."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.flags import add_flags, given_flags
from roleml.shared.extras import missing_extra
from roleml.shared.paths import is_dir
from roleml.shared.printable import printable
from roleml.shared.shell import quote_word
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.library.prediction.predictor import Predictor


def add_run_argument(parser: Any) -> None:
    parser.add_argument(
        "folder", metavar="RUN", help="folder or id of a run, 'last', or a site's delivered/USER/NAME"
    )


def add_model_flags(parser: Any) -> None:
    """Add the flags that `load_model` reads."""
    add = parser.add_argument
    add("--model", help="your custom model, as in training, such as my_app.CNN")
    add("--trust-code", action="store_true", help="use the modules that your site has stored with the model")
    add("--client", metavar="NAME", help="use this simulated client's local model, as with fedbn or ditto")
    add(
        "--reference",
        metavar="DATA",
        help="rows of normal operation, which give a device's scales and threshold",
    )
    add(
        "--threshold",
        type=float,
        metavar="SCORE",
        help="flag anomalies above this score, not the measured one",
    )
    parser.reads_tables = True
    parser.later = lambda own: add_flags(
        own.add_argument_group("options that override the run's"), _options()
    )


def find_run(arguments: argparse.Namespace) -> Path:
    """Return the folder that the argument RUN names. Raises CommandError if there is none."""
    from roleml.runs.finding import find_folder
    from roleml.runs.newest_model import check_delivered_path

    check_delivered_path(Path(arguments.folder))
    return find_folder(arguments.folder)


def load_model(folder: Path, arguments: argparse.Namespace) -> Predictor:
    from roleml.federated.loading import load

    return load(
        folder,
        arguments.model,
        client=arguments.client,
        trust_code=arguments.trust_code,
        reference=arguments.reference,
        threshold=arguments.threshold,
        **given_flags(arguments, _options()),
    )


@contextmanager
def usage_errors(folder: Path) -> Iterator[None]:
    """Turn the errors of loading and using the model in a folder into a CommandError."""
    from roleml.library.frameworks.stored_code import MissingCodeError
    from roleml.runs.newest_model import TRUSTED_CODE, newest_model_in
    from roleml.shared.named import UNSAVED

    try:
        yield
    except MissingCodeError as error:
        if UNSAVED in error.name:
            hint = (
                ", or define it in my_app.py and add --model my_app.NAME" if error.option == "model" else ""
            )
            raise CommandError(f"{printable(str(error))}, to federated.load in Python{hint}") from error
        advice = (
            f"if you trust it, add --{error.option.replace('_', '-')} {printable(quote_word(error.name))}"
        )
        if error.option == "model" and is_dir(newest_model_in(folder) / TRUSTED_CODE):
            advice = "if your own site has stored this model, add --trust-code"
        raise CommandError(
            f"the run needs the code {printable(error.name)}, which RoleML does not run without your "
            f"consent; {advice}"
        ) from error
    except (OSError, ValueError, TypeError, ImportError, AttributeError, RuntimeError) as error:
        raise CommandError(missing_extra(error) or str(error), of=error) from error


def _options() -> Any:
    from roleml.experiments.short_form.choices.options import TRAINING
    from roleml.library.data.common.options import NEW_DATA

    return {name: TRAINING.fields[name] for name in (*NEW_DATA, "model_args")}
