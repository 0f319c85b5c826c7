"""The packages of the API reference export the public names, and the manual uses no others."""

from __future__ import annotations

import importlib
import inspect
import re
import subprocess
import sys
from pathlib import Path

import pytest

import roleml.essentials as rml
from roleml.exports import EXPORTS, UNLISTED
from tests.manual import PARTS, public_names, public_packages

pytestmark = pytest.mark.cold_starts

ROOT = Path(__file__).resolve().parent.parent

ONLY_ON_WINDOWS = ("roleml.shared.win32", "roleml.shared.windows_children")
MODULES = sorted(
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
    for path in (ROOT / "roleml").rglob("*.py")
    if path.name != "__main__.py"
)

ROLE_TYPES = "Args Payloads MyArgs MyPayloads Message TaskInvocation EventSubscriptionMode PluginAttribute"

ESSENTIALS = f"""
    BaseActor ActorBuilder Actor ActorBootstrapSpec LogConsoleType ElementImplementationSpec
    ParsedElementImplementationSpec RoleDescriptor RoleSpec RoleInstanceID RoleInstanceIDTuple Role Service
    Task Event EventHandler MemberHandler MemberChange attribute Element Factory ConstructStrategy
    InitializeStrategy {ROLE_TYPES} Runnable CallerError HandlerError ChannelNotFoundError
    TaskResultTimeoutError ErrorHandlingStrategy register_dataclass Metrics
    TaskCancelledError check_cancelled
    CheckpointError Relationship MergerTimeoutError MergingFailedError TaskResultCollector Promise seeded
    ConfigError ActorNotFoundError NoSuchRoleError RoleInteractionError Payload register_named_tuple
    MessagingError Deadline RoleMLError waiting pace_training measuring WorkerPool WorkerSession LatestValue
"""

# Names that applications, configuration files and the tutorial import, by module.
PUBLIC = {
    "roleml.essentials": ESSENTIALS,
    "roleml.kits.main": ESSENTIALS,
    "roleml.kits.interfaces": "Runnable Serializable Deserializable",
    "roleml.shared.interfaces": "Runnable Serializable Deserializable",
    "roleml.kits.workload": """
        TrainableModel TestableModel Dataset XYDataset SimpleDataset DatasetView DatasetPointView
        DatasetBatchView DatasetViewFactory
    """,
    "roleml.core.role.base": "Role",
    "roleml.core.role.channels": """
        Service Task Event EventHandler attribute HandlerDecorator ChannelType EventHandlerProperties
    """,
    "roleml.core.role.types": ROLE_TYPES,
    "roleml.core.role.elements": "Element Factory ElementImplementation ConstructStrategy InitializeStrategy",
    "roleml.core.role.exceptions": """
        RoleInteractionError HandlerError CallerError ChannelNotFoundError TaskResultTimeoutError
        NoSuchEventError InternalError NoSuchRoleError
    """,
    "roleml.core.role.helpers": "require_relationship",
    "roleml.core.role.naming": "to_standardized_name",
    "roleml.core.context": """
        RoleInstanceID RoleInstanceIDTuple ActorProfile ActorProfileSpec ActorNotFoundError Contacts
        Relationships Context parse_instances
    """,
    "roleml.core.builders.role": "RoleBuilder RoleConfig RoleDescriptor RoleSpec",
    "roleml.core.builders.element": """
        ElementImplementationSpec ParsedElementImplementationSpec load_element_impl_spec parse_descriptors
    """,
    "roleml.core.messaging.types": "Args Payloads Tags MyArgs MyPayloads MessageHandler MessagePart",
}


@pytest.mark.extra
@pytest.mark.parametrize("module", [each for each in MODULES if each not in ONLY_ON_WINDOWS])
def test_a_module_can_be_imported_and_has_the_names_that_it_lists(module: str) -> None:
    loaded = importlib.import_module(module)
    names = getattr(loaded, "__all__", [])
    assert len(names) == len(set(names)), "a name is listed twice"
    assert [name for name in names if not hasattr(loaded, name)] == []
    assert [name for name in names if name.startswith("_") and not name.startswith("__")] == []


@pytest.mark.parametrize("module", sorted(PUBLIC))
def test_a_documented_module_has_the_documented_names(module: str) -> None:
    loaded = importlib.import_module(module)
    missing = [name for name in PUBLIC[module].split() if not hasattr(loaded, name)]
    assert not missing, f"{module} lacks {missing}"


def test_the_essentials_are_exactly_the_documented_names() -> None:
    assert sorted(rml.__all__) == sorted(ESSENTIALS.split())


@pytest.mark.extra
@pytest.mark.parametrize("package", public_packages())
def test_each_export_exists_and_is_documented(package: str) -> None:
    loaded = importlib.import_module(package)
    assert set(loaded.__all__) <= set(dir(loaded))
    for name in loaded.__all__:
        value = getattr(loaded, name)
        assert not inspect.ismodule(value), f"a module hides {package}.{name}"
        if inspect.isclass(value) or inspect.isfunction(value):
            assert inspect.getdoc(value), f"{package}.{name} has no docstring"
    with pytest.raises(AttributeError, match=f"{package}.*Missing"):
        loaded.Missing


def test_each_package_with_exports_is_in_the_reference() -> None:
    assert {f"roleml.library.{subject}" for subject in EXPORTS} <= set(public_packages())


def test_no_public_package_imports_torch() -> None:
    program = f"""
import sys, {", ".join(public_packages())}
from roleml.library.architectures import Architecture, Coordinator, Round, Setup
print(*sys.modules)
"""
    loaded = subprocess.check_output([sys.executable, "-c", program], text=True, cwd=ROOT).split()
    assert "roleml.library.models" in loaded
    assert "torch" not in loaded


#: the README, the manual, the examples and the templates
TEXTS = (
    "README.md",
    *(f"docs/{part}/*.md" for part in PARTS),
    "examples/**/*.md",
    "examples/**/*.py",
    "examples/**/*.ipynb",
    "examples/**/*.yaml",
    "roleml/cli/explain/pages/*.md",
    "roleml/cli/new/templates/**/*.tmpl",
)
#: file -> its dotted names that need not be public: programs, other files, and the paths of the tutorial
EXCEPTIONS = {
    "docs/reference/services.md": r"roleml\.service",
    "docs/reference/coming-from-0.3.md": r"roleml\.scripts\.runner\..*|.*\.cifar_10\.splitter",
    "docs/reference/files.md": r"roleml\.core\.builders\.keys",
    # names on the wire, and the first bytes of one
    "docs/reference/protocol.md": r"roleml\.co(re\.role\.types|re\.actor\.value_version)?",
    "examples/baselines/work.py": r".*\.(ScoredTest|ModuleModel)",  # it leaves their work uncounted
    "examples/tutorial/fedavg.py": r".*\.(TaskResultCollector|DictKeyValueMerger)",
    "examples/tutorial/fedavg.ipynb": r".*\.(TaskResultCollector|DictKeyValueMerger)",
}


def internal_names_in(text: str) -> set[str]:
    """Return the dotted names of RoleML that a text imports or mentions, and that are not public."""
    from_import = r"from (roleml[\w.]*) import (\([^)]*\)|[\w, ]+)"
    used = set(re.findall(r"\broleml(?:\.\w+)+", re.sub(from_import, "", text)))
    for module, names in re.findall(from_import, text):
        used.update(f"{module}.{name}" for name in re.findall(r"(\w+)(?: as \w+)?", names))
    return used - {"roleml.library", *public_packages(), *public_names()}


def test_internal_names_are_found_in_programs_and_configurations() -> None:
    text = """
        from roleml import federated, hub
        from roleml.library.rounds import (ClientPool as Pool,
            quorum)
        import roleml.core.context
        roles: {a: roleml.library.trainers.EpochTrainer, b: roleml.library.trainers.epoch.EpochTrainer}
    """
    assert internal_names_in(text) == {
        "roleml.hub",
        "roleml.library.rounds.quorum",
        "roleml.core.context",
        "roleml.library.trainers.epoch.EpochTrainer",
    }


@pytest.mark.parametrize("pattern", TEXTS)
def test_the_manual_the_examples_and_the_templates_use_only_public_names(pattern: str) -> None:
    files = [file.relative_to(ROOT) for file in ROOT.glob(pattern)]
    assert files
    internal = [
        f"{file}: {name}"
        for file in files
        if "runs" not in file.parts
        for name in internal_names_in((ROOT / file).read_text(encoding="utf-8"))
        if not re.fullmatch(EXCEPTIONS.get(file.as_posix(), ""), name)
    ]
    assert not internal, "\n".join(internal)


def test_unlisted_names_can_be_imported_and_are_not_in_the_reference() -> None:
    pages = "".join(page.read_text(encoding="utf-8") for page in ROOT.glob("docs/reference/api/*.md"))
    assert {name.rpartition(".")[2] for name in public_names()} >= UNLISTED
    assert "[`Coordinator`]" in pages
    assert [name for name in UNLISTED if f"[`{name}`]" in pages] == []


@pytest.mark.parametrize(
    "member", ["draw_clients_from", "forget_former_clients", "rotation", "take_from", "without_turn"]
)
def test_members_that_only_serve_the_hub_are_not_in_the_reference(member: str) -> None:
    pages = "".join(page.read_text(encoding="utf-8") for page in ROOT.glob("docs/reference/api/*.md"))
    assert f"- `{member}" not in pages


def test_the_package_has_its_version_and_log_level() -> None:
    import logging

    import roleml

    assert isinstance(roleml.__version__, str)
    assert roleml.LOG_LEVEL_INTERNAL == 5
    assert logging.getLevelName(5) == "INTERNAL"
