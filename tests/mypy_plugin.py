"""A mypy plugin without which an index such as `a[b[c]]` can take minutes to check.

NumPy has about 60 overloads of `ndarray.__getitem__`, and mypy infers the index again for each of them. So
each level of nesting multiplies the time by 60. The plugin keeps the few overloads that apply to any array.
The others are all generic, and only track the number of dimensions, which our annotations do not state.
"""

from __future__ import annotations

from collections.abc import Callable

from mypy.nodes import Decorator, OverloadedFuncDef
from mypy.plugin import ClassDefContext, Plugin


class GeneralIndexing(Plugin):
    def get_customize_class_mro_hook(self, fullname: str) -> Callable[[ClassDefContext], None] | None:
        """Return a hook for `ndarray`. This kind of hook runs before mypy analyses the methods."""
        return _drop_generic_overloads if fullname == "numpy.ndarray" else None


def _drop_generic_overloads(context: ClassDefContext) -> None:
    for method in context.cls.defs.body:
        if isinstance(method, OverloadedFuncDef) and method.name == "__getitem__":
            method.items = [
                each for each in method.items if not (isinstance(each, Decorator) and each.func.type_args)
            ]
            method.unanalyzed_items = method.items.copy()


def plugin(version: str) -> type[Plugin]:
    return GeneralIndexing
