"""Advice for the name of a model that cannot be imported, such as `cnn` or `LogisticRegression`."""

from __future__ import annotations

import re
from importlib.util import find_spec
from pathlib import Path

from roleml.shared.extras import install_command
from roleml.shared.paths import is_file
from roleml.shared.suggestions import nearest

_BUILT_IN = ("mlp", "lenet5", "trees")
_OWN_CLASS_ADVICE = "name a class of your own, such as my_app.CNN for the class CNN in my_app.py"
#: the families of torchvision, which takes seconds to import
_TORCHVISION_NAMES = re.compile(
    "res(net|next)|(alex|dense|efficient|google?|mnas|mobile|reg|shuffle|squeeze)net|vgg"
)
_TREE_NAMES = re.compile("tree|forest|boost|^xgb|lightgbm|^lgbm|^gbd?[tm]")
#: the usual words for models of scikit-learn
_ESTIMATORS = dict.fromkeys(("linear", "logistic", "logreg", "svm", "svc"), "SGDClassifier")


def model_name_advice(name: str, folder: Path) -> str:
    """Return advice for a model name that cannot be imported, such as "did you mean 'mlp'?".

    The user's Python files in `folder` are searched for a class or function of that name.
    """
    match = re.fullmatch(r"([\w.]+?)(?:\.py)?::?(\w+)", name)
    if match:
        return f"write {match[1]}.{match[2]}"
    short_name = name.rpartition(".")[2]
    normalised = _normalise_name(short_name)
    dotted_name = _find_definition(folder, short_name)
    if dotted_name:
        return f"write {dotted_name}"
    built_in = nearest(normalised, _BUILT_IN, likeness=0.8)
    if built_in:
        return f"did you mean {built_in!r}?"
    if _TREE_NAMES.search(normalised):
        return "for boosted trees, write 'trees'"
    if _TORCHVISION_NAMES.search(normalised):
        return _torchvision_advice(normalised)
    if re.search("cnn|conv", normalised):
        return f"{_OWN_CLASS_ADVICE}; 'roleml new torch NAME' writes one. For 'mnist', there is 'lenet5'"
    estimator = _similar_sklearn_estimator(_normalise_name(_ESTIMATORS.get(normalised, normalised)))
    if estimator:
        return f"write {estimator}"
    return f"try 'mlp' or 'trees', write 'owner/name' for a Hugging Face model, or {_OWN_CLASS_ADVICE}"


def _normalise_name(name: str) -> str:
    """Return a name in lower case, without hyphens, underscores and spaces."""
    return re.sub("[-_ ]", "", name.lower())


def _find_definition(folder: Path, name: str) -> str | None:
    """Search the Python files in `folder` for a class or function `name`, without importing them.

    Return its dotted name, such as "my_app.CNN", or None. The search ignores case.
    """
    definition = re.compile(rf"^(?:class|def) ({re.escape(name)})\b", re.MULTILINE | re.IGNORECASE)
    for file in sorted(folder.glob("*.py")):
        if not is_file(file):
            continue
        match = definition.search(file.read_text(encoding="utf-8", errors="replace"))
        if match:
            return f"{file.stem}.{match[1]}"
    return None


def _torchvision_advice(normalised_name: str) -> str:
    """Return advice with the most similar torchvision model, such as "write torchvision.models.vgg11"."""
    if find_spec("torchvision") is None:
        return f"write a name such as torchvision.models.resnet18, after {install_command('vision')}"
    from torchvision import models

    names = {_normalise_name(name): name for name in models.list_models(module=models)}
    return f"write torchvision.models.{names[nearest(normalised_name, names) or 'resnet18']}"


def _similar_sklearn_estimator(normalised_name: str) -> str | None:
    """Return the dotted name of the scikit-learn estimator with a similar name, or None if none has one."""
    if find_spec("sklearn") is None:
        return None
    from sklearn.utils import all_estimators

    classes = {name.lower(): cls for name, cls in all_estimators(["classifier", "regressor"])}
    closest = nearest(normalised_name, classes, likeness=0.85)
    if closest is None:
        return None
    return f"{classes[closest].__module__.partition('._')[0]}.{classes[closest].__name__}"
