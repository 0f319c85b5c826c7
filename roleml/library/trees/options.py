"""The options of boosted trees. Those that XGBoost has, too, have its names and defaults."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Annotated

from roleml.shared.errors import option_error


@dataclass(frozen=True, kw_only=True)
class TreeOptions:
    """The form of the trees. Raises ValueError for an invalid option."""

    max_depth: Annotated[int, "the maximum depth of a tree"] = 6
    learning_rate: Annotated[float, "the learning rate, which scales each tree's leaf values"] = 0.3
    max_bin: Annotated[int, "the maximum number of bins for a numeric column"] = 256
    min_child_weight: Annotated[float, "the minimum sum of Hessians in a leaf"] = 1.0
    gamma: Annotated[float, "the minimum gain of a split"] = 0.0
    reg_lambda: Annotated[float, "the L2 penalty on leaf values"] = 1.0
    reg_alpha: Annotated[float, "the L1 penalty on leaf values"] = 0.0
    subsample: Annotated[float, "the fraction of rows that a round uses"] = 1.0
    colsample_bytree: Annotated[float, "the fraction of columns that a round uses"] = 1.0
    scale_pos_weight: Annotated[float, "the weight of the positive (second) class"] = 1.0
    min_count: Annotated[int, "a category with fewer rows is hidden, and is treated as missing"] = 5
    local_rounds: Annotated[int, "with bagging, the number of boosting rounds in each client update"] = 1

    def __post_init__(self) -> None:
        for name, value in vars(self).items():
            if name in ("subsample", "colsample_bytree"):
                valid, expected = 0 < value <= 1, "above 0 and at most 1"
            elif name in ("min_child_weight", "gamma", "reg_lambda", "reg_alpha"):
                valid, expected = value >= 0, "of at least 0"
            else:
                least = int(name == "max_bin")
                valid, expected = value > least, f"above {least}"
            if not valid:
                raise option_error(name, f"is {value}; write a number {expected}")
