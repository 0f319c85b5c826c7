"""The expansion of a `federated` or `statistics` section, with errors that point at the user's options."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import ConfigError, Problems, places_in_code
from roleml.experiments.short_form.compiler import compile_run
from roleml.experiments.short_form.decisions import Decisions
from roleml.experiments.short_form.look import choose_batches, decide
from roleml.experiments.short_form.options import STUDY, check_options, form_of, is_short
from roleml.experiments.short_form.plan import Plan
from roleml.experiments.short_form.trees_and_statistics import uses_columns
from roleml.shared.errors import option_of
from roleml.shared.extras import missing_extra
from roleml.shared.forks import avoid_inherited_threads
from roleml.shared.importing import importing_from
from roleml.shared.system_errors import is_disk_full

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks


Config = dict[str, Any]


def complete(config: Any, folder: Path, marks: Marks | None = None, *, schema: Config | None = None) -> Any:
    """Expand a configuration's `federated` or `statistics` section into actors, roles and relationships.

    A configuration without such a section is returned unchanged.

    Args:
        folder: the folder at which relative paths and imports start.
        marks: the positions of the keys in the YAML file, for error messages.
        schema: the schema of the data, if they are on real sites and cannot be read here.

    Raises:
        ConfigError: an option is invalid, or does not fit the data or the model.
    """
    if not is_short(config):
        return config
    with planning(config, folder, marks, schema=schema) as plan:
        return compile_run(plan, decide(plan, config), config).config


@contextmanager
def planning(
    config: Mapping[str, Any],
    folder: Path,
    marks: Marks | None = None,
    *,
    schema: Config | None = None,
    tries: bool = True,
    decisions: Decisions | None = None,
) -> Iterator[Plan]:
    """Validate a configuration's `federated` or `statistics` section, and yield its options as a `Plan`.

    Inside the block, the user's modules in `folder` can be imported, and errors become a ConfigError that
    points at the option which caused them.

    Args:
        marks: the positions of the keys in the YAML file, for error messages.
        schema: the schema of the data, if they are on real sites and cannot be read here.
        tries: if True, run the model on a few samples to choose the format of the batches.
        decisions: the stored guesses of a run that is resumed. They replace new guesses.
    """
    avoid_inherited_threads()
    check_options(config, marks)
    form = form_of(config)
    with blaming_options(config, folder, marks):
        plan = Plan(config[form.name], folder, schema, is_study=form is STUDY)
        yield choose_batches(plan, decisions or Decisions(), tries=tries and not uses_columns(config))


@contextmanager
def blaming_options(config: Mapping[str, Any], folder: Path, marks: Marks | None) -> Iterator[None]:
    """Import from `folder` within the block, and turn its errors into a ConfigError at their option."""
    problems = Problems(marks)
    form = form_of(config)
    try:
        with importing_from([folder]):
            yield
    except ConfigError:
        raise
    except (ValueError, TypeError, OSError, ImportError, AttributeError, NameError, SyntaxError) as error:
        if is_disk_full(error):  # no option is wrong
            raise
        option = option_of(error)
        path: tuple[Any, ...] = (form.name,)
        if option in config[form.name]:
            path = (form.name, option)
        problems.add(path, _explain_error(error, folder), cause=error)
        problems.raise_if_any()


def _explain_error(error: Exception, folder: Path) -> str:
    """Return an error's message, with advice on missing modules and the line of the user's code, if any.

    `folder` is where RoleML has looked for the user's modules.
    """
    text = str(error)
    user_lines = [place for place, _ in places_in_code(error) if "site-packages" not in place]
    install_advice = missing_extra(error)
    if isinstance(error, ModuleNotFoundError) and error.name in ("peft", "transformers"):
        text = "a pretrained model needs peft and transformers; install RoleML with the extra 'lora'"
    elif install_advice:
        if "install" not in text:  # another package may have better advice
            text = install_advice
    elif isinstance(error, ModuleNotFoundError) and not user_lines and (error.name or "").isidentifier():
        text += f" (RoleML looks for {error.name}.py in {folder}, and for an installed package)"
    if user_lines:
        text += f" (at {user_lines[-1]})"
    return text
