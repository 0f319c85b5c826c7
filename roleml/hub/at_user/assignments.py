"""The expressions that a module's source code assigns to each of its variables."""

from __future__ import annotations

import ast
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from roleml.runs.source_code import aliases_in, called_name

type _Function = ast.FunctionDef | ast.AsyncFunctionDef


@dataclass(frozen=True)
class Imported:
    """The full name of a module, or of something in one."""

    name: str


class Variables:
    """The assignments of a module, whatever their order and their conditions.

    A global variable has its own name, and a local one that of `name_at`. All attributes `x.size` share the
    name `.size`. The name of a function stands for its results.
    """

    def __init__(self, nodes: Sequence[ast.AST], package: str) -> None:
        """`nodes` are the module's syntax nodes, parents first. Its relative imports start at `package`."""
        self.assigned: dict[str, list[ast.expr | Imported]] = defaultdict(list)
        self._package = package
        #: the functions around each node, the innermost first
        self._around: dict[ast.AST, tuple[_Function, ...]] = {}
        self._locals: dict[_Function, set[str]] = defaultdict(set)
        self._globals: dict[_Function, set[str]] = defaultdict(set)
        self._functions: dict[str, list[_Function]] = defaultdict(list)
        for node in nodes:
            self._record_scope(node)
        for node in nodes:
            self._record_assignments(node)

    def name_at(self, node: ast.AST, name: str) -> str:
        """Return the name in `assigned` for the variable that a name means at a node."""
        for function in self._around.get(node, ()):
            if name in self._locals[function] and name not in self._globals[function]:
                return f"{name} in line {function.lineno}"
        return name

    def _record_scope(self, node: ast.AST) -> None:
        around = self._around.get(node, ())
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            self._functions[node.name].append(node)
            around = (node, *around)
        if not around:
            return
        self._around.update(dict.fromkeys(ast.iter_child_nodes(node), around))
        if isinstance(node, ast.arg):
            self._locals[around[0]].add(node.arg)
        elif isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
            self._locals[around[0]].add(node.id)
        elif isinstance(node, ast.Global | ast.Nonlocal):
            self._globals[around[0]].update(node.names)

    def _record_assignments(self, node: ast.AST) -> None:
        if isinstance(node, ast.Assign):
            for target in node.targets:
                self._assign(target, node.value)
        elif isinstance(node, ast.AnnAssign | ast.NamedExpr) and node.value is not None:
            self._assign(node.target, node.value)
        elif isinstance(node, ast.For | ast.comprehension):
            self._assign(node.target, node.iter)
        elif isinstance(node, ast.Import):
            for alias in node.names:
                module = alias.name if alias.asname else alias.name.partition(".")[0]
                self.assigned[alias.asname or module].append(Imported(module))
        elif isinstance(node, ast.ImportFrom):
            for name, original in aliases_in(node, self._package):
                self.assigned[name].append(Imported(original))
        elif isinstance(node, ast.Return) and node.value is not None and node in self._around:
            name = self._around[node][0].name
            self.assigned[name].append(node.value)
            self.assigned[f".{name}"].append(node.value)
        elif isinstance(node, ast.arguments):
            self._assign_defaults(node)
        elif isinstance(node, ast.Call):
            for function in self._functions.get(called_name(node), ()):
                self._assign_arguments(function.args, node)

    def _assign(self, target: ast.expr | ast.arg, value: ast.expr) -> None:
        if isinstance(target, ast.arg):
            self.assigned[self.name_at(target, target.arg)].append(value)
        elif isinstance(target, ast.Attribute):
            self.assigned[f".{target.attr}"].append(value)
        elif isinstance(target, ast.Name):
            self.assigned[self.name_at(target, target.id)].append(value)
            if target not in self._around:  # it may be an attribute of a class
                self.assigned[f".{target.id}"].append(value)
        elif isinstance(target, ast.Tuple) and isinstance(value, ast.Tuple):
            for each_target, each_value in zip(target.elts, value.elts, strict=False):
                self._assign(each_target, each_value)

    def _assign_defaults(self, parameters: ast.arguments) -> None:
        positional = [*parameters.posonlyargs, *parameters.args]
        for parameter, default in zip(reversed(positional), reversed(parameters.defaults), strict=False):
            self._assign(parameter, default)
        for parameter, keyword_default in zip(parameters.kwonlyargs, parameters.kw_defaults, strict=True):
            if keyword_default is not None:
                self._assign(parameter, keyword_default)

    def _assign_arguments(self, parameters: ast.arguments, call: ast.Call) -> None:
        positional = [*parameters.posonlyargs, *parameters.args]
        if positional and positional[0].arg in ("self", "cls"):
            del positional[0]
        for parameter, argument in zip(positional, call.args, strict=False):
            self._assign(parameter, argument)
        by_name = {parameter.arg: parameter for parameter in (*positional, *parameters.kwonlyargs)}
        for keyword in call.keywords:
            if keyword.arg in by_name:
                self._assign(by_name[keyword.arg], keyword.value)
