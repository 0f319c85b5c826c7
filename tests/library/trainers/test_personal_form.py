"""An algorithm's `personal` in a wrong form gets an error that names the right one."""

from __future__ import annotations

import numpy as np
import pytest

from roleml.library.trainers.personal import explaining_personal_form


class Model:
    def state_dict(self):
        return {"module": {}, "optimizer": {}, "scaler": {}}

    def load_state_dict(self, state_dict):
        self.module, self.optimizer = state_dict["module"], state_dict["optimizer"]


@pytest.mark.parametrize(
    ("personal", "fault"),
    [
        (np.zeros(3), "has the type ndarray"),
        ([np.zeros(3)], "has the type list"),
        ({"weight": np.zeros(3)}, "lacks the entry 'module'"),
        ({"module": {}}, "lacks the entry 'optimizer'"),
    ],
)
def test_the_error_names_the_fault_and_the_right_form(personal, fault):
    model = Model()
    with (
        pytest.raises(TypeError, match=rf"{fault}.*local\.model\.state_dict\(\)"),
        explaining_personal_form(model, lambda: personal),
    ):
        model.load_state_dict(personal)


def test_another_error_stays_if_the_state_lacks_only_optional_entries():
    with (
        pytest.raises(KeyError, match="typo"),
        explaining_personal_form(Model(), lambda: {"module": {}, "optimizer": {}}),
    ):
        raise KeyError("typo")
