"""The options of an estimator, in a form that other versions of scikit-learn and RoleML understand."""

from __future__ import annotations

import inspect
import json
import warnings
from collections.abc import Mapping, Sequence
from typing import Any

from roleml.shared.signatures import signature_of

#: The values of `corrects` in `Consensus` that make the rounds a solver.
FOR_ALL_ROUNDS = "for all rounds"
UNTIL_CONVERGED = "until converged"
#: the reason why the option `downloads` is refused for an estimator without `partial_fit`
NOT_FOR_WHOLE_FITS = (
    "is for models that learn in small steps, and this estimator is refitted in each round, so a delayed "
    "change would count several times; remove it"
)
#: the options of linear models and perceptrons on which predictions, or the shapes of weights, depend
_FOR_PREDICTING = "activation fit_intercept hidden_layer_sizes link loss multi_class power".split()
#: scikit-learn's default for an option that it is about to remove
_UNSET = "deprecated"
#: stored options of a `LogisticRegression` that scikit-learn is dropping, and that no run's fit depends on
_WITHOUT_EFFECT = ("dual", "intercept_scaling", "n_jobs")
#: the meanings of `penalty`, which scikit-learn 1.9 and earlier have stored
_PENALTIES: dict[str | None, dict[str, Any]] = {
    None: {"alpha": 0.0, "C": _UNSET, "l1_ratio": 0.0},
    "l1": {"l1_ratio": 1.0},
    "l2": {"l1_ratio": 0.0},
    "elasticnet": {},
    _UNSET: {},
}


def has_sklearn_options(cls: Any) -> bool:
    """Tell whether a value is a class of estimators whose constructor is one of scikit-learn's."""
    if not inspect.isclass(cls) or not hasattr(cls, "get_params"):
        return False
    return str(getattr(cls.__init__, "__module__", "")).startswith("sklearn.")


def changed_options(estimator: Any) -> dict[str, Any]:
    """Return the options of an estimator that differ from their defaults."""
    parameters = signature_of(type(estimator)).parameters
    options = estimator.get_params(deep=False)
    return {name: value for name, value in options.items() if not _is_same(value, parameters[name].default)}


def options_to_store(estimator: Any) -> dict[str, Any]:
    """Return the `changed_options` of an estimator, with the keys of its `class_weight` as strings."""
    options = changed_options(estimator)
    if isinstance(options.get("class_weight"), Mapping):
        options["class_weight"] = {str(label): weight for label, weight in options["class_weight"].items()}
    return options


def known_options(cls: Any, stored: Mapping[str, Any], labels: Sequence[Any]) -> dict[str, Any]:
    """Return those stored options of any version that the installed scikit-learn knows, in its terms.

    An option on which predictions depend always stays, so that an unknown one is an error. `labels` are the
    classes of a classifier.
    """
    defaults = _defaults_of(cls)
    options = {name: value for name, value in stored.items() if value != _UNSET}
    if _is_logistic(cls):
        _translate_logistic_options(options, defaults)
    known = {}
    for name, value in options.items():
        is_needed = name in _FOR_PREDICTING and value != "auto"
        if is_needed or (name in defaults and _accepts(cls, name, value)):
            known[name] = value
    if isinstance(known.get("class_weight"), Mapping):
        known["class_weight"] = {
            _label_of_key(key, labels): weight for key, weight in known["class_weight"].items()
        }
    return known


def _accepts(cls: Any, name: str, value: Any) -> bool:
    """Return False for a string that this option rejects, such as the name of an unsaved object."""
    if not isinstance(value, str):
        return True
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            cls(**{name: value}).fit(None, None)  # `fit` checks the options before the data
    except (TypeError, ValueError) as error:
        return not (isinstance(error, TypeError) and isinstance(error, ValueError))  # both, for an option
    return True


def _label_of_key(key: Any, labels: Sequence[Any]) -> Any:
    """Return the class that JSON has turned into the key of a mapping."""
    text = str(key)
    for label in labels:
        if text == str(label):
            return label
    try:
        return json.loads(text.lower())
    except ValueError:
        return key


def _defaults_of(cls: Any) -> dict[str, Any]:
    return {name: each.default for name, each in signature_of(cls).parameters.items()}


def build_estimator(cls: Any, options: Mapping[str, Any]) -> Any:
    """Construct an estimator from the options of any version. Raises TypeError for an unknown option.

    Submitted source calls this function at sites, so its name and its arguments must stay.
    """
    import sklearn

    defaults = _defaults_of(cls)
    options = dict(options)
    if _is_logistic(cls):
        _translate_logistic_options(options, defaults)
    if unknown := sorted(options.keys() - defaults.keys()):
        raise TypeError(
            f"{cls.__name__} has no option {unknown[0]!r} in scikit-learn {sklearn.__version__}; remove the "
            "option, or install the same version on all machines"
        )
    return cls(**options)


def _translate_logistic_options(options: dict[str, Any], defaults: Mapping[str, Any]) -> None:
    """Rewrite the stored options of a `LogisticRegression` for the version with these defaults.

    `C` stays while scikit-learn has it, since the model's user may read it.
    """
    for name in _WITHOUT_EFFECT:
        options.pop(name, None)
    if options.get("penalty", _UNSET) in _PENALTIES:
        options.update(_PENALTIES[options.pop("penalty", _UNSET)])
    if options.get("C") == _UNSET:
        del options["C"]
    if "C" in options and "C" not in defaults:
        options["alpha"] = 1 / options.pop("C")


def _is_logistic(cls: Any) -> bool:
    """Tell whether a class has the constructor of `LogisticRegression`."""
    return bool(cls.__init__.__qualname__ == "LogisticRegression.__init__")


def _is_same(value: Any, default: Any) -> bool:
    """Compare an option, which may be an array, with its default. The count 1 is not the share 1.0."""
    return value is default or (type(value) is type(default) and bool(value == default))
