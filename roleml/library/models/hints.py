"""Advice for the name of a model that cannot be imported, such as `cnn` or `LogisticRegression`."""

from __future__ import annotations

import re
from importlib.util import find_spec
from pathlib import Path

from roleml.shared.suggestions import nearest

__all__ = ["instead_of"]

_BUILT_IN = ("mlp", "lenet5", "trees")
_OWN = "name a class of your own, such as my_app.CNN for the class CNN in my_app.py"
#: the families of torchvision, which takes seconds to import
_OF_TORCHVISION = re.compile(
    "res(net|next)|(alex|dense|efficient|google?|mnas|mobile|reg|shuffle|squeeze)net|vgg"
)
_OF_TREES = re.compile("tree|forest|boost|^xgb|lightgbm|^lgbm|^gbd?[tm]")
#: the usual words for models of scikit-learn
_ESTIMATORS = dict.fromkeys(("linear", "logistic", "logreg", "svm", "svc"), "SGDClassifier")


def instead_of(name: str, folder: Path) -> str:
    """Return what to write instead of `name`. The user's modules are in `folder`."""
    if found := re.fullmatch(r"([\w.]+?)(?:\.py)?::?(\w+)", name):
        return f"write {found[1]}.{found[2]}"
    last = name.rpartition(".")[2]
    plain = _plain(last)
    if own := _defined_in(folder, last):
        return f"write {own}"
    if near := nearest(plain, _BUILT_IN, likeness=0.8):
        return f"did you mean {near!r}?"
    if _OF_TREES.search(plain):
        return "for boosted trees, write 'trees'"
    if _OF_TORCHVISION.search(plain):
        return _of_torchvision(plain)
    if re.search("cnn|conv", plain):
        return f"{_OWN}; 'roleml new torch NAME' writes one. For 'mnist', there is 'lenet5'"
    if estimator := _of_sklearn(_plain(_ESTIMATORS.get(plain, plain))):
        return f"write {estimator}"
    return f"try 'mlp' or 'trees', write 'owner/name' for a model of Hugging Face, or {_OWN}"


def _plain(name: str) -> str:
    return re.sub("[-_ ]", "", name.lower())


def _defined_in(folder: Path, name: str) -> str | None:
    """Return the dotted name of a class or function in one of the user's files, without importing them."""
    definition = re.compile(rf"^(?:class|def) ({re.escape(name)})\b", re.MULTILINE | re.IGNORECASE)
    for file in sorted(folder.glob("*.py")):
        if file.is_file() and (found := definition.search(file.read_text(errors="replace"))):
            return f"{file.stem}.{found[1]}"
    return None


def _of_torchvision(plain: str) -> str:
    if find_spec("torchvision") is None:
        return "write a name such as torchvision.models.resnet18, after pip install 'roleml[vision]'"
    from torchvision import models

    names = {_plain(each): each for each in models.list_models(module=models)}
    return f"write torchvision.models.{names[nearest(plain, names) or 'resnet18']}"


def _of_sklearn(plain: str) -> str | None:
    if find_spec("sklearn") is None:
        return None
    from sklearn.utils import all_estimators

    classes = {name.lower(): cls for name, cls in all_estimators(["classifier", "regressor"])}
    if (near := nearest(plain, classes, likeness=0.85)) is None:
        return None
    return f"{classes[near].__module__.partition('._')[0]}.{classes[near].__name__}"
