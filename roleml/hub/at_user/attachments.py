"""The code and the weights that a run needs from the submitter's machine."""

from __future__ import annotations

import inspect
import json
import logging
import sys
import traceback
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from roleml.hub.at_user.object_source import OBJECTS_MODULE, import_path
from roleml.hub.common.submission import MOST_WEIGHT_BYTES, name_of_weights
from roleml.library.models.elements import RESTORING
from roleml.library.models.sent_weights import WEIGHTS_NAME, WithSentWeights
from roleml.shared.collections.nested import value_at
from roleml.shared.module_files import folder_of, imports_of, installed_at
from roleml.shared.named import Named, with_objects
from roleml.shared.paths import is_dir, is_file
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

_WITH_SENT_WEIGHTS = f"{WithSentWeights.__module__}.{WithSentWeights.__name__}"
#: the files of a pretrained model that are data: weights, settings and vocabularies
_PRETRAINED_SUFFIXES = (".safetensors", ".json", ".txt", ".model")


class Attachments:
    """The collector of the Python objects and the files of weights that a generated configuration names."""

    def __init__(self, *, sends_pretrained: bool) -> None:
        """Begin empty. With `sends_pretrained`, a pretrained model's local folder counts as weights."""
        #: the objects that sites have to rebuild, by their variables in `OBJECTS_MODULE`
        self.objects: dict[str, Any] = {}
        #: the content of each file of weights, by its name in the submission
        self.weights: dict[str, bytes] = {}
        self._sends_pretrained = sends_pretrained

    def detach(self, value: Any, key: str = "") -> Any:
        """Return a part of a configuration as plain data, and collect what it needs from this machine.

        `key` is the key that has this value. Raises CommandError for an object that cannot travel.
        """
        if isinstance(value, Named):
            return self._name_for(value.value, key)
        if isinstance(value, list):
            return [self.detach(item, key) for item in value]
        if not isinstance(value, Mapping):
            return value
        if key == "model" and "class" in value:
            value = self._with_sent_weights(value)
        if key in ("arguments", "model_args", "optimizer_args") and with_objects(value) is not value:
            raise _object_argument_error()
        return {self.detach(name): self.detach(item, str(name)) for name, item in value.items()}

    def _name_for(self, value: Any, key: str) -> str:
        """Return the dotted name under which a site imports a class, a function, or a rebuilt object."""
        if inspect.isclass(value) or inspect.isfunction(value):
            module, name = import_path(value)
            if "." not in name:
                return f"{module}.{name}"
        for variable, known in self.objects.items():
            if known is value:
                return f"{OBJECTS_MODULE}.{variable}"
        stem = key if key.isidentifier() else "object"
        variable = f"{stem}_object"
        if variable in self.objects:
            variable += str(len(self.objects))
        self.objects[variable] = value
        return f"{OBJECTS_MODULE}.{variable}"

    def _with_sent_weights(self, model: Mapping[str, Any]) -> Mapping[str, Any]:
        """Return the configuration of a model that reads sent weights, in place of files on this machine."""
        sent = {}
        if value_at(model, "constructor", "type") == RESTORING:
            options = model["constructor"]["options"]
            if options.get("objects"):
                raise _object_argument_error()
            sent["weights"] = self._add_file(Path(options["file"]))
        name = value_at(model, "constructor_args", "name")
        if self._sends_pretrained and model["class"] == "pretrained" and name and is_dir(Path(name)):
            folder = self._add_pretrained(Path(name))
            if folder is not None:
                sent["pretrained"] = folder
        if not sent:
            return model
        constructor = {"type": _WITH_SENT_WEIGHTS, "options": {"model": model["class"], **sent}}
        return {**model, "constructor": constructor}

    def _add_file(self, file: Path) -> str:
        """Attach a file of weights, and return its name in the submission."""
        content = file.read_bytes()
        suffix = file.suffix if file.suffix in (".npz", ".json") else ".safetensors"
        name = name_of_weights([content]) + suffix
        self.weights[name] = content
        return name

    def _add_pretrained(self, folder: Path) -> str | None:
        """Attach a pretrained model's folder, and return its name. Warn and return None if it cannot go."""
        files = sorted(file for file in folder.iterdir() if file.suffix in _PRETRAINED_SUFFIXES)
        is_too_large = sum(file.stat().st_size for file in files) > MOST_WEIGHT_BYTES
        if is_too_large or not any(folder.glob("*.safetensors")):
            text = (
                "%s is too large to send, or has no safetensors; the hub and each site need it at that path"
            )
            logger.warning(text, folder)
            self._sends_pretrained = False
            return None
        contents = {file.name: file.read_bytes() for file in files}
        template = folder / "chat_template.jinja"
        if is_file(template):  # sites accept no such file, and a tokenizer's settings can hold its content
            tokenizer = json.loads(contents.get("tokenizer_config.json", b"{}"))
            tokenizer["chat_template"] = template.read_text(encoding="utf-8")
            contents["tokenizer_config.json"] = json.dumps(tokenizer).encode()
        name = name_of_weights(contents.values())
        for file_name, content in contents.items():
            if WEIGHTS_NAME.fullmatch(f"{name}/{file_name}"):
                self.weights[f"{name}/{file_name}"] = content
        return name


def _object_argument_error() -> CommandError:
    """Build the error for a Python object among the arguments of a model or an optimiser."""
    return CommandError(
        "an argument of the model or the optimiser is a Python object, and only plain values travel to a "
        "site; bind it with functools.partial, or in a class or function of your own module"
    )


def module_files(names: Iterable[str], folders: Sequence[str], *, from_python: bool) -> dict[str, bytes]:
    """Return the user's source files for some dotted names and all their imports, by relative path.

    A package is included as a whole. Installed packages are left out.

    Args:
        folders: the folders in which to look for modules. The first one wins.
        from_python: True for a call from Python. Modules then come from wherever this program has found
            them, and the script that makes the call is never included.

    Raises:
        CommandError: a site would have to import the script that makes the call.
    """
    scripts = _running_scripts() if from_python else set()
    pending = list(names)
    wanted = set()
    searched = set()
    paths: dict[str, Path] = {}
    while pending:
        name = pending.pop()
        wanted |= {name, name.rpartition(".")[0]}
        top = name.partition(".")[0]
        if top in searched or not top.isidentifier() or installed_at(top):
            continue
        searched.add(top)
        homes = list(folders)
        if from_python:
            homes = _homes_in_this_program(top, folders)
        for folder in map(Path, reversed(homes)):
            for file in [*folder.glob(f"{top}.py"), *folder.glob(f"{top}/**/*.py")]:
                paths[file.relative_to(folder).as_posix()] = file
                if file.resolve() not in scripts:
                    pending += imports_of(str(file))
    files = {}
    for path, file in paths.items():
        if file.resolve() not in scripts:
            files[path] = file.read_bytes()
        elif path.removesuffix(".py").removesuffix("/__init__").replace("/", ".") in wanted:
            raise CommandError(
                f"the run needs {path}, but that script makes the call, and so never runs at a site; move "
                "your classes and functions into a module that does not import it"
            )
    return files


def _homes_in_this_program(top: str, folders: Sequence[str]) -> list[str]:
    """Return the folder from which a top-level module was imported, or else the folders that may have it."""
    home = folder_of(sys.modules.get(top))
    if home is not None:
        return [home]
    return [*folders, *(entry for entry in sys.path if is_file(Path(entry, f"{top}.py")))]


def _running_scripts() -> set[Path]:
    """Return the files whose top-level code has led to this call. Importing one would repeat the call."""
    codes = [frame.f_code for frame, _ in traceback.walk_stack(inspect.currentframe())]
    return {Path(code.co_filename).resolve() for code in codes if code.co_name == "<module>"}
