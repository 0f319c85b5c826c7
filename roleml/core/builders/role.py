"""Builder that makes a role from its configuration and adds it to an actor."""

from __future__ import annotations

import inspect
import logging
import threading
from collections.abc import Container, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import lru_cache
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

from roleml.core.actor.actor import BaseActor, checkpoints_of
from roleml.core.actor.role_settings import settings_of
from roleml.core.builders.arguments import check_arguments
from roleml.core.builders.element import parse_element_impl
from roleml.core.builders.errors import (
    Problems,
    UnknownElementError,
    UnknownKeyError,
    WrongTypeError,
    placed,
)
from roleml.core.builders.keys import (
    PRESET,
    ROLE_OR_CLASS,
    ElementPresetSpec,
    RoleDescriptor,
    RoleSpec,
    snapshot,
)
from roleml.core.builders.resolve import MISSING, resolve
from roleml.core.builders.role_options import check_option_types, reject_quoted_arguments
from roleml.core.role.base import Role
from roleml.core.role.elements import ConstructStrategy, Element, ElementImplementation
from roleml.core.role.mistakes import reject_unusable_methods
from roleml.core.role.naming import to_standardized_name
from roleml.shared.suggestions import did_you_mean
from roleml.shared.types import is_instance, is_subclass, type_name

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks

__all__ = ["RoleBuilder", "RoleConfig", "RoleDescriptor", "RoleSpec", "install_role"]


class RoleConfig(NamedTuple):
    """The configuration of a role. Its dictionaries may be edited until the role is built."""

    cls: Any
    options: dict[str, Any]
    impl: dict[str, Any]


class _Presets:
    """Element implementations by role class, for the whole process."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._elements: dict[type[Role], dict[str, tuple[Any, KeyPath]]] = {}
        self._on_conflict: dict[type[Role], str] = {}

    def update(
        self, cls: type[Role], elements: Mapping[str, Any], on_conflict: str | None, path: KeyPath
    ) -> None:
        place = path or ("element_preset", cls)
        new = {
            to_standardized_name(name): (snapshot(spec), (*place, "elements", name))
            for name, spec in elements.items()
        }
        with self._lock:
            self._elements.setdefault(cls, {}).update(new)
            if on_conflict is not None:
                self._on_conflict[cls] = on_conflict.lower()

    def find(self, cls: type[Role]) -> tuple[dict[str, tuple[Any, KeyPath]], str] | None:
        """Return the specs by element name, each with its location, and the action on conflicts."""
        with self._lock:
            found: type[Any] | None = cls
            while found is not None and found not in self._elements:
                found = next((base for base in found.__bases__ if issubclass(base, Role)), None)
            if found is None:
                return None
            elements = {name: (snapshot(spec), path) for name, (spec, path) in self._elements[found].items()}
            return elements, self._on_conflict.get(found, "override")

    @contextmanager
    def restored(self) -> Iterator[None]:
        """Restore all presets after the block."""
        with self._lock:
            elements = {cls: dict(specs) for cls, specs in self._elements.items()}
            on_conflict = dict(self._on_conflict)
        try:
            yield
        finally:
            with self._lock:
                self._elements, self._on_conflict = elements, on_conflict

    def clear(self) -> None:
        with self._lock:
            self._elements.clear()
            self._on_conflict.clear()


class RoleBuilder:
    """Builder for one role instance.

    The configuration is checked and copied, unless it was `checked` as a part of the actor's configuration.
    With `marks`, and the `path` of this role in its file, errors include their locations.

    Raises:
        ConfigError: the form of the configuration is wrong (also a KeyError if `class` is missing).
    """

    _presets: ClassVar[_Presets] = _Presets()

    def __init__(
        self,
        name: str,
        spec: RoleDescriptor | Mapping[str, Any],
        *,
        marks: Marks | None = None,
        path: KeyPath | None = None,
        checked: bool = False,
    ) -> None:
        self.name = name
        self._marks = marks
        self._path: KeyPath = (name,) if path is None else path
        self._class_path = (*self._path, "class") if isinstance(spec, Mapping) else self._path
        if not checked:
            problems = Problems(marks)
            ROLE_OR_CLASS.check(spec, self._path, problems)
            problems.raise_if_any()
            spec = snapshot(spec)
        given: Any = spec if isinstance(spec, Mapping) else {"class": spec}
        self.config = RoleConfig(given["class"], given.get("options") or {}, given.get("impl") or {})
        #: patterns of the actors and roles that may call the role; `None`: everybody may
        self.callers: str | Sequence[str] | None = given.get("callers")
        self.role: Role | None = None
        self.impls: dict[str, ElementImplementation] = {}
        #: location of each of them in the configuration
        self.impl_paths: dict[str, KeyPath] = {}
        #: options whose values do not have the declared type, but may work; `build` logs them
        self.warnings = Problems(marks)
        self._cls: type[Role] | None = None

    @property
    def role_class(self) -> type[Role] | None:
        """The role class, once it was imported."""
        return self._cls

    def resolve(self, problems: Problems, *, templates: Container[str] = ()) -> None:
        """Import everything that the configuration names, and check it against the role class.

        `templates` are the options that get their values later. Their types are not checked.
        """
        if self._cls is not None:
            return
        before = len(problems)
        cls = resolve(self.config.cls, self._class_path, problems)
        if cls is MISSING:
            return
        if not (isinstance(cls, type) and issubclass(cls, Role)):
            text = f"{self.config.cls!r} is not a role class (a subclass of roleml.essentials.Role)"
            problems.add(self._class_path, text, WrongTypeError, at_value=True)
            return
        try:
            reject_unusable_methods(cls)
        except TypeError as error:
            problems.add(self._class_path, str(error), WrongTypeError, at_value=True)
        self._check_options(cls, problems, templates)
        impls = {}
        for element_name, (spec, path) in self._element_specs(cls, problems).items():
            if element_name not in cls.elements:
                hint = did_you_mean(element_name, cls.elements, list_all_up_to=20)
                text = f"unknown element {path[-1]!r} of role class {cls.__qualname__}{hint}"
                problems.add(path, text, UnknownElementError)
            impl = parse_element_impl(spec, path, problems)
            if impl is not None:
                impls[element_name] = impl
                self.impl_paths[element_name] = path
                if element_name in cls.elements:
                    declaration = getattr(cls, cls.elements[element_name])
                    _check_type(declaration, impl, path, problems)
                    _check_construction(declaration, impl, path, problems)
        if len(problems) == before:
            self._cls, self.impls = cls, impls

    def build(self) -> None:
        """Construct the role object. A second call does nothing.

        Raises:
            ConfigError: the names in the configuration are wrong; the error lists all problems. It is also a
                TypeError if the class is not a role, or for a wrong or missing option; a RuntimeError
                for an unknown element; a ModuleNotFoundError or AttributeError for a name that does not
                exist.
            Exception: any error of the role's constructor.
        """
        if self.role is not None:
            return
        problems = Problems(self._marks)
        self.resolve(problems)
        problems.raise_if_any()
        assert self._cls is not None
        cls: type = self._cls
        for warning in self.warnings:
            _warn_once(cls, str(warning))
        path = (*self._path, "options") if self.config.options else self._class_path
        with placed(path, self._marks):
            self.role = self._cls(**self.config.options)
        if isinstance(rounds := self.config.options.get("rounds"), int):
            self.role.configured_rounds = rounds

    def install(self, actor: BaseActor, start: bool = False) -> None:
        """Add the role to `actor` and implement its elements. With `start`, start it, too.

        If a later step fails, the role is removed again.

        Raises:
            RuntimeError: the role was not built yet.
            CheckpointError: the actor resumes from a checkpoint that has this role with other settings.
            Exception: any error of implementing an element or starting the role.
        """
        if self.role is None:
            raise RuntimeError(
                f"role {self.name!r} cannot be installed before it is built: call build() first"
            )
        if actor.keeps_checkpoints and checkpoints_of(actor).compares_settings:
            settings = self._settings(type(self.role), actor.ctx.seed if actor.ctx.seeded else None)
            checkpoints_of(actor).set_settings(self.name, settings, actor.ctx.workdir)
        restricted = {} if self.callers is None else {"callers": self.callers}
        actor.add_role(self.name, self.role, **restricted)
        try:
            for element_name, impl in self.impls.items():
                with placed(self.impl_paths[element_name], self._marks):
                    actor.implement_element(self.name, element_name, impl)
            if start:
                actor.start_role(self.name)
        except BaseException:
            if self.name in actor.roles:  # a role that failed to start is already removed
                actor.stop_role(self.name)
            raise

    def _settings(self, cls: type[Role], seed: int | None) -> dict[str, Any]:
        """Return the settings that a checkpoint stores with the role."""
        spec = {"class": self.config.cls, "options": self.config.options, "impl": self.config.impl}
        elements = self._element_specs(cls, Problems())
        own = (*self._path, "impl")
        preset = {name: element for name, (element, path) in elements.items() if path[:-1] != own}
        return settings_of(spec, seed, preset)

    @classmethod
    def update_element_preset(
        cls,
        role_cls: type[Role] | str,
        elements: Mapping[str, Any] | None = None,
        on_conflict: str | None = None,
    ) -> None:
        """Set implementations of elements for all roles of a class in this process.

        They are added to earlier ones, element by element. `on_conflict` selects the implementation if a role
        has its own: `'override'` uses the role's, `'preset'` uses this one, and `'error'` raises an error.

        Raises:
            ConfigError: a value is not possible; also a TypeError if `role_cls` is not a role class.
        """
        problems = Problems()
        cls.add_preset(role_cls, {"elements": elements, "on_conflict": on_conflict}, (), problems)
        problems.raise_if_any()

    @classmethod
    def add_preset(cls, role_cls: Any, spec: Mapping[str, Any], path: KeyPath, problems: Problems) -> None:
        """Work like `update_element_preset`, but add errors to `problems`."""
        before = len(problems)
        PRESET.check(spec, path, problems)
        found = resolve(role_cls, path, problems.at_keys())
        if found is not MISSING and not (isinstance(found, type) and issubclass(found, Role)):
            text = f"{role_cls!r} is not a role class, so it has no elements"
            problems.add(path, text, WrongTypeError)
        if len(problems) == before:
            cls._presets.update(found, spec.get("elements") or {}, spec.get("on_conflict"), path)

    @classmethod
    def find_element_preset(cls, role_cls: type[Role]) -> ElementPresetSpec | None:
        """Return a copy of the preset of this class, or else of the nearest base class that has one.

        Only the first role among the bases of each class is searched.
        """
        found = cls._presets.find(role_cls)
        if found is None:
            return None
        elements, on_conflict = found
        return {"elements": {name: spec for name, (spec, _) in elements.items()}, "on_conflict": on_conflict}

    @classmethod
    def clear_element_preset(cls) -> None:
        """Remove all presets."""
        cls._presets.clear()

    @classmethod
    def restoring_presets(cls) -> AbstractContextManager[None]:
        """Return a context manager that restores all presets at its end."""
        return cls._presets.restored()

    @classmethod
    def apart(cls) -> type[RoleBuilder]:
        """Return a builder class with separate presets, which are empty at first."""
        return type(cls.__name__, (cls,), {"_presets": _Presets()})

    def _element_specs(self, cls: type[Role], problems: Problems) -> dict[str, tuple[Any, KeyPath]]:
        """Return specs by standardised element name, each with its location, including the preset."""
        own: dict[str, tuple[Any, KeyPath]] = {}
        for name, spec in self.config.impl.items():
            path: KeyPath = (*self._path, "impl", name)
            standard = to_standardized_name(name)
            if standard in own:
                other = own[standard][1][-1]
                problems.add(path, f"{name!r} and {other!r} are the same element", UnknownKeyError)
            own[standard] = (spec, path)
        preset = self._presets.find(cls)
        if preset is None:
            return own
        ready, on_conflict = preset
        if on_conflict == "preset":
            return {**own, **ready}
        if on_conflict == "error":
            for standard in own.keys() & ready.keys():
                text = f"there is a preset for this element of {cls.__qualname__}, with 'on_conflict: error'"
                problems.add(own[standard][1], text, WrongTypeError)
        return {**ready, **own}

    def _check_options(self, cls: type[Role], problems: Problems, templates: Container[str]) -> None:
        options, path = self.config.options, (*self._path, "options")
        check_arguments(
            cls,
            options,
            path,
            problems,
            of=f"role class {cls.__qualname__}",
            noun="option",
            needed_at=path if options else self._class_path,
        )
        known = {name: value for name, value in options.items() if name not in templates}
        self.warnings = Problems(self._marks)
        check_option_types(cls, known, path, problems, self.warnings)


@lru_cache(maxsize=256)  # thousands of simulated actors have the same options
def _warn_once(cls: type, text: str) -> None:
    logging.getLogger("roleml.actor").warning("%s", text)


def _check_type(
    declaration: Element[Any], impl: ElementImplementation, path: KeyPath, problems: Problems
) -> None:
    """Report a type error of an element early, with its location."""
    if not declaration.type_check:
        return
    declared = f"the type of {declaration.declared_as}, {type_name(declaration.cls)}"
    if impl.narrowed and is_subclass(impl.cls, declaration.cls) is False:
        text = f"{type_name(impl.cls)} is not a subclass of {declared}"
        problems.add((*path, "class"), text, WrongTypeError, at_value=True)
    if impl.impl is not None and not is_instance(impl.impl, declaration.cls):
        text = f"a {type_name(type(impl.impl))} is not an instance of {declared}"
        problems.add((*path, "impl"), text, WrongTypeError, at_value=True)


def _check_construction(
    declaration: Element[Any], impl: ElementImplementation, path: KeyPath, problems: Problems
) -> None:
    """Report an error of the first construction early, with its location."""
    complete = impl.with_defaults(declaration)
    constructor, given, place = complete.constructor, impl.constructor_args, path
    if constructor is None:
        return
    exists = complete.impl is not None or complete.reads_source
    if impl.constructor is not None:
        place = (*path, "constructor")
    elif impl.narrowed:
        place = (*path, "class")
        if not exists and (inspect.isabstract(impl.cls) or getattr(impl.cls, "_is_protocol", False)):
            text = f"{type_name(impl.cls)} is abstract: name a class that implements it"
            problems.add(place, text, WrongTypeError, at_value=True)
            return
    eager = complete.construct_strategy is ConstructStrategy.ONCE_EAGER and not exists
    if not given and not eager:
        return  # the role may pass its own arguments when it calls the element
    reject_quoted_arguments(constructor, given or {}, (*path, "constructor_args"), problems)
    check_arguments(
        constructor,
        complete.constructor_args,
        (*path, "constructor_args"),
        problems,
        of=getattr(constructor, "__qualname__", None) or repr(constructor),
        needed_at=None if given else place,
    )


def install_role(actor: BaseActor, name: str, spec: Any) -> type[Role]:
    """Build the role `name` from its configuration, add it to `actor` and start it. Returns its class."""
    builder = RoleBuilder(name, spec)
    builder.build()
    builder.install(actor, start=True)
    return type(builder.role)  # type: ignore[return-value]  # build() has set it
