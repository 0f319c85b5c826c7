"""One model of transformers is built at a time, since the roles of a process make theirs in threads.

While `from_pretrained` builds a model, it turns `tie_weights` off for the whole process. A model that another
thread builds meanwhile lacks its output layer, and overlapping calls may never turn the method on again.
"""

from __future__ import annotations

import importlib
import sys
import threading
from collections.abc import Callable, Sequence
from functools import wraps
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType
from typing import Any

from roleml.shared.forks import call_in_forks, renew_locks

#: the module that defines `PreTrainedModel`
_MODULE = "transformers.modeling_utils"

_building = threading.RLock()
call_in_forks(lambda: renew_locks(sys.modules[__name__]))


def serialise_loading() -> None:
    """Let threads take turns at building models, whenever transformers is imported. Call this once."""
    sys.meta_path.insert(0, _Finder())
    if sys.modules.get(_MODULE) is not None:
        _guard(importlib.import_module(_MODULE))  # this waits if another thread is still importing it


class _Finder:
    """An import hook for the one module. A program may import it at any time, even within a handler."""

    def find_spec(
        self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        spec = PathFinder.find_spec(name, path) if name == _MODULE else None
        if spec is None or spec.origin is None or type(spec.loader) is not SourceFileLoader:
            return None
        spec.loader = _GuardingLoader(name, spec.origin)
        return spec


class _GuardingLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        super().exec_module(module)
        _guard(module)


def _guard(module: ModuleType) -> None:
    cls = module.PreTrainedModel
    cls.from_pretrained = classmethod(_in_turns(cls.from_pretrained.__func__))
    cls.post_init = _in_turns(cls.post_init)  # it ties the weights of a model made from a configuration


def _in_turns(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def take_turn(*args: Any, **kwargs: Any) -> Any:
        with _building:
            return method(*args, **kwargs)

    return take_turn
