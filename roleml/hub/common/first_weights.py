"""The weights with which a submitted run begins, as far as they come from its submitter.

Designed weights make single rows readable in the trained model, so they count like the submitter's code.
"""

from __future__ import annotations

import re

from roleml.hub.common.submission import Study
from roleml.runs.settings import settings as values_in
from roleml.shared.collections.nested import value_at

#: the arguments with which a command can hand weights to a role: by their names, or as arrays in a mapping
_WEIGHTS = re.compile(r"\b(update|state)\s*[=:]|\{.*\[", re.DOTALL)
_QUOTES = re.compile(r"""["'\\]""")


def sent_weight_checksums(study: Study) -> set[str]:
    """Return the SHA-256 of each sent file of weights, except for a model in use, which is only tested."""
    only_tested = _strings_in(study.in_use_elements) - _strings_in(study.config)
    return {checksum for name, checksum in study.weight_checksums.items() if name not in only_tested}


def has_written_weights(study: Study) -> bool:
    """Return True if a run can get weights without a file: from a command, or from a model in sent code."""
    commands = value_at(study.config, "experiment", "commands") or ()
    if any(_WEIGHTS.search(_QUOTES.sub("", str(command))) for command in commands):
        return True
    of_models = [each.value for each in values_in(study.config) if "model" in each.path]
    packages = {value.partition(".")[0] for value in of_models if isinstance(value, str) and "." in value}
    return bool(study.files) and not packages.isdisjoint(study.modules)


def _strings_in(config: object) -> set[str]:
    return {each.value for each in values_in(config) if isinstance(each.value, str)}
