"""Python objects in configurations."""

from __future__ import annotations

import copy
import pickle
import sys
from collections import Counter
from pathlib import Path

import numpy as np
import pytest

from roleml.shared.importing import load_definition
from roleml.shared.named import Named, as_named, as_plain, with_objects
from roleml.shared.yaml_files import yaml_text


def test_a_definition_has_its_dotted_name_only_if_that_imports_it() -> None:
    class Local:
        pass

    assert (as_named(Counter), as_named(Local)) == ("collections.Counter", "<python>.Local")
    assert load_definition(as_named(Local)) is Local
    with pytest.raises(ValueError, match="was an object of a Python program"):
        load_definition(str(as_named(Local)))


def test_the_name_of_data_depends_on_its_numbers_and_its_shape() -> None:
    x = np.arange(6.0)
    assert as_named((x, [1])) == as_named((x.copy(), [1]))
    others = [(x, [1]), (x + 1, [1]), (x.reshape(2, 3), [1]), (x, [2]), (x.astype(object), [1])]
    assert len({str(as_named(each)) for each in others}) == len(others)


def test_copies_and_pickles_keep_the_object_and_files_only_the_name() -> None:
    name = as_named(Counter)
    assert copy.deepcopy([name])[0] is name
    assert pickle.loads(pickle.dumps(name)).value is Counter
    assert yaml_text({"class": name}) == "class: collections.Counter\n"


def test_options_become_plain_and_get_their_objects_back() -> None:
    plain = as_plain({"file": Path("a"), "sizes": (np.int64(1), range(2)), "classes": [Counter, None]})
    assert plain == {"file": "a", "sizes": [1, [0, 1]], "classes": ["collections.Counter", None]}
    assert isinstance(plain["classes"][0], Named)
    back = with_objects(plain)
    assert back["classes"] == [Counter, None]
    assert back["sizes"] is plain["sizes"]


def test_without_cloudpickle_only_importable_objects_can_be_sent(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "cloudpickle", None)
    monkeypatch.delitem(sys.modules, "roleml.shared.code_pickler", raising=False)
    assert pickle.loads(pickle.dumps(as_named(Counter))).value is Counter
    with pytest.raises(pickle.PicklingError, match=r"sending <python>\.<lambda> needs cloudpickle"):
        pickle.dumps(as_named(lambda: None))
