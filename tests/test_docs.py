"""The parts of the manual that are generated, and the parts that can be run."""

from __future__ import annotations

import builtins
import configparser
import importlib.util
import random
import re
import shlex
import signal
import textwrap
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import jsonschema
import pytest
import yaml
from PIL import Image

import roleml.essentials as rml
from roleml.checks.files import check_file
from roleml.cli.main import parser
from roleml.cli.new.project import create
from roleml.core.builders.keys import json_schema
from roleml.library.conductor.types import validate_run_spec_template
from roleml.shared.yaml_files import load_yaml
from roleml.simulation import Experiment
from roleml.simulation.devices import check_devices
from tests.programs import Program, run_program

ROOT = Path(__file__).resolve().parent.parent
DOCS = ROOT / "docs"


def load_generator() -> object:
    spec = importlib.util.spec_from_file_location("docs_generate", DOCS / "generate.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_the_generated_pages_are_up_to_date() -> None:
    for path, text in load_generator().files().items():
        assert path.read_text(encoding="utf-8") == text, f"{path.name} is out of date: make schema"


def test_the_schema_of_runs_reaches_the_keys_of_devices() -> None:
    validator = jsonschema.Draft202012Validator(load_generator().run_schema())
    assert validator.is_valid({"experiment": {"devices": {"a": {"speed": [0.1, 1]}}}})
    assert not validator.is_valid({"experiment": {"devices": {"a": {"speed": "fast"}}}})


def code_blocks(page: Path, language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", page.read_text(encoding="utf-8"), flags=re.DOTALL)


@pytest.mark.parametrize("page", sorted(DOCS.glob("*.md")), ids=lambda page: page.name)
def test_the_configurations_in_the_manual_are_valid(page: Path, tmp_path: Path) -> None:
    for number, block in enumerate(code_blocks(page, "yaml")):
        if "!include" in block:
            continue  # its included files do not exist
        file = tmp_path / f"{number}.yaml"
        file.write_text(block, encoding="utf-8")
        content = load_yaml(str(file))
        if "federated" in content or "statistics" in content:
            assert not check_file(file).errors
        elif "profiles" in content:
            validate_run_spec_template(content)
            jsonschema.Draft202012Validator(load_generator().run_schema()).validate(content)
        else:  # an actor, or some of its roles
            jsonschema.validate(
                content if "name" in content else {"name": "a", "roles": content}, json_schema()
            )


def test_the_broken_configuration_in_the_manual_is_refused_as_shown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    page = DOCS / "configuration.md"
    (broken,) = code_blocks(page, "yml")
    shown = code_blocks(page, "text")[-1]
    monkeypatch.chdir(tmp_path)
    (tmp_path / "server.yaml").write_text(broken, encoding="utf-8")
    with pytest.raises(ValueError) as raised:
        rml.ActorBuilder().load_file("server.yaml")
    assert str(raised.value).split() == shown.split()


#: Code around incomplete examples.
SURROUNDINGS = {
    ("README.md", 0): "Model = Dataset = object\n{code}",
}
#: Pages whose code does not end by itself, with its last output.
SAYS = {
    "configuration.md": "role instance (coordinator) is READY",
}
#: Files that the reader creates.
WRITTEN_BY_READERS = {"my_app.py"}
#: Names from Flower, pandas, RoleML 0.3 and Python's library that are in the manual.
OF_OTHERS = {
    "ClientApp",
    "DataLoader",
    "ProcedureInvoker",
    "Random",
    "DataFrame",
    "ServerApp",
    "SuperLink",
    "SuperNode",
}
PAGES = [*sorted(DOCS.glob("*.md")), ROOT / "README.md"]
WITH_CODE = [page for page in PAGES if code_blocks(page, "python")]


def program_of(page: Path) -> str:
    """Return all Python code of a page."""
    parts = []
    for number, code in enumerate(code_blocks(page, "python")):
        around = textwrap.dedent(SURROUNDINGS.get((page.name, number), "{code}"))
        (indent,) = re.findall(r"^( *)\{code\}", around, re.MULTILINE)
        parts.append(around.format(code=textwrap.indent(code, indent).lstrip(" ")))
    program = "\n".join(parts)
    return program.replace("amqp://user:password@host/app", "embedded://manual")  # the broker of the reader


@pytest.mark.parametrize("page", WITH_CODE, ids=lambda page: page.name)
def test_the_python_of_a_page_runs_from_top_to_bottom(page: Path, tmp_path: Path) -> None:
    folder = tmp_path / "fedavg"  # pages assume this folder, with the examples beside it
    folder.mkdir()
    for each in (ROOT / "examples" / "fedavg").iterdir():
        (folder / each.name).symlink_to(each)
    (folder / "examples").symlink_to(ROOT / "examples")
    (tmp_path / "digits.yaml").symlink_to(ROOT / "examples" / "digits.yaml")
    if page.name == "configuration.md":
        (folder / "server.yaml").unlink()
        (folder / "server.yaml").write_text(code_blocks(page, "yaml")[0], encoding="utf-8")
    (folder / "page.py").write_text(program_of(page), encoding="utf-8")
    with Program(folder, "page", PYTHONWARNINGS="error") as program:
        if page.name in SAYS:
            program.line_with(SAYS[page.name])
        else:
            assert program.end() == 0, program.text


def commands_of(page: Path) -> list[list[str]]:
    """Return the words of each command on a page, without redirections."""
    lines = [line for block in code_blocks(page, "console") for line in block.splitlines()]
    shown = [line[2:] for line in lines if line.startswith("$ ")]
    shown += [line for block in code_blocks(page, "bash") for line in block.splitlines() if line]
    if page.name == "cli.md":
        table = [line for line in page.read_text(encoding="utf-8").splitlines() if line.startswith("|")]
        shown += re.findall(r"`(roleml [^`]+)`", "".join(table))
    plain = [re.sub(r'eval "\$\((.*)\)"', r"\1", line) for line in shown]
    parts = [part for line in plain for part in line.split(" && ")]
    return [shlex.split(re.sub(r" [<>] .*", "", part), comments=True) for part in parts]


def test_every_command_in_the_manual_is_valid() -> None:
    targets = re.findall(r"^([a-z-]+):.*##", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE)
    extras = tomllib_extras()
    seen = 0
    for page in PAGES:
        for words in commands_of(page):
            program, *arguments = words
            if program.endswith("roleml"):
                parser().parse_args(arguments)  # ends the test with an error message
                seen += 1
            elif program == "make":
                assert arguments[0] in targets, f"{page.name}: make {arguments[0]}"
            elif program == "pip":
                for extra in re.findall(r"\[(\w+)\]", " ".join(arguments)):
                    assert extra in extras, f"{page.name}: there is no extra {extra}"
            elif "/" in program:
                assert (ROOT / program).exists(), f"{page.name}: {program}"
    assert seen > 50


def tomllib_extras() -> set[str]:
    """Return the extras of pyproject.toml. Python 3.10 has no tomllib."""
    text = (ROOT / "pyproject.toml").read_text(encoding="utf-8")
    section = text.split("[project.optional-dependencies]")[1].split("\n[")[0]
    return set(re.findall(r"^(\w+) = ", section, re.MULTILINE))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_parts_of_configurations_in_the_manual_are_yaml(page: Path, tmp_path: Path) -> None:
    for number, block in enumerate(code_blocks(page, "yml")):
        file = tmp_path / f"{number}.yml"
        file.write_text(block, encoding="utf-8")
        content = load_yaml(str(file))
        assert isinstance(content, dict)
        if "experiment" in content:
            continue  # a run configuration has other keys than an actor
        if "impl" in content:
            continue  # part of a role, which a test below runs
        if "profiles" in content:
            assert not Experiment.load(file).conducted  # a list of actors
            continue
        known = set(json_schema()["properties"])
        of_devices = all(isinstance(value, dict) for value in content.values())
        if of_devices:
            check_devices(content)
        elif page.name != "configuration.md":  # that page has an invalid example, see below
            assert set(content) <= known


def test_all_languages_of_code_blocks_are_tested() -> None:
    tested = {"python", "yaml", "yml", "console", "bash", "text", "ini", "{toctree}", "{eval-rst}"}
    for page in [*PAGES, *DOCS.glob("api/*.md")]:
        languages = re.findall(r"^```([^\s`]+)$", page.read_text(encoding="utf-8"), re.MULTILINE)
        assert set(languages) <= tested, page.name


@pytest.mark.parametrize("page", sorted(DOCS.glob("api/*.md")), ids=lambda page: page.stem)
def test_the_modules_of_the_reference_exist(page: Path) -> None:
    modules = re.findall(r"^\.\. automodule:: (\S+)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    assert modules
    for module in modules:
        assert importlib.import_module(module).__doc__, f"{module} has no docstring"
        assert importlib.import_module(module).__all__


def test_every_page_is_in_the_table_of_contents() -> None:
    listed = {
        f"{line.strip()}.md"
        for page in PAGES
        for block in code_blocks(page, "{toctree}")
        for line in block.splitlines()
    }
    pages = {path.relative_to(DOCS).as_posix() for path in [*DOCS.glob("*.md"), *DOCS.glob("api/*.md")]}
    assert pages - {"index.md"} == {page for page in listed if (DOCS / page).exists()}


def test_links_between_pages_are_valid() -> None:
    for page in [*DOCS.glob("*.md"), ROOT / "README.md", *ROOT.glob("examples/*/README.md")]:
        for target in re.findall(r"\]\(([^)#:]+)(?:#[^)]*)?\)", page.read_text(encoding="utf-8")):
            assert (page.parent / target).exists(), f"{page.name} links to {target}"


def test_the_python_files_that_the_manual_names_exist() -> None:
    folders = ("benchmarks", "docs", "examples", "roleml", "tests")
    files = {path.as_posix() for folder in folders for path in (ROOT / folder).rglob("*.py")}
    for page in [*PAGES, ROOT / "CONTRIBUTING.md"]:
        text = re.sub(r"```.*?```", "", page.read_text(encoding="utf-8"), flags=re.DOTALL)
        for name in re.findall(r"`([\w/]+\.py)`", text):
            if name not in WRITTEN_BY_READERS:
                assert any(file.endswith(f"/{name}") for file in files), f"{page.name} names {name}"


def defined_names() -> set[str]:
    """Return the names of all classes and functions of the repository, and of Python's own."""
    folders = ("benchmarks", "examples", "roleml", "tests")
    files = [path.read_text(encoding="utf-8") for folder in folders for path in (ROOT / folder).rglob("*.py")]
    return {
        *dir(builtins),
        *re.findall(r"^(?: *class | *def |(?=\w+ = TypedDict))(\w+)", "\n".join(files), re.MULTILINE),
    }


def is_there(dotted: str) -> bool:
    """Return true for a package, a module, or a name in one of them. Nothing is imported."""
    path = ROOT / dotted.replace(".", "/")
    files = [path.parent.with_suffix(".py"), path.parent / "__init__.py"]
    text = "".join(file.read_text(encoding="utf-8") for file in files if file.exists())
    return path.is_dir() or path.with_suffix(".py").exists() or f" {path.name}" in text


def test_the_classes_and_functions_that_the_manual_names_exist() -> None:
    defined, seen = defined_names(), 0
    for page in [*PAGES, ROOT / "CONTRIBUTING.md"]:
        prose, *blocks = re.split(r"(```.*?```)", page.read_text(encoding="utf-8"), flags=re.DOTALL)
        prose, shown = "".join([prose, *blocks[1::2]]), set(re.findall(r"\w+", "".join(blocks[::2])))
        for name, called in re.findall(r"`([\w.]+)(\([^`\n]*\))?`", prose):
            last = name.rpartition(".")[2]
            if called or re.fullmatch(r"([A-Z]+[a-z0-9]+){2,}", last):
                assert last in defined | shown | OF_OTHERS, f"{page.name} names {name}"
                seen += 1
            if name.startswith("roleml."):
                assert is_there(name), f"{page.name} names {name}"
        for package, table in re.findall(r"\| (?:class )?in `(roleml[\w.]+)` \|[^\n]*\n((?:\|.*\n)+)", prose):
            for name in re.findall(r"^\| `([\w.]+)`", table, re.MULTILINE):
                assert is_there(f"{package}.{name}"), f"{page.name} names {package}.{name}"
    assert seen > 100


def test_the_peers_of_the_guide_to_architectures_run_and_pass_their_test(tmp_path: Path) -> None:
    page = DOCS / "own-architecture.md"
    python, (config,) = code_blocks(page, "python"), code_blocks(page, "yml")
    (peers,) = [block for block in python if "class Peer(" in block]
    (test,) = [block for block in python if "def test_" in block]
    (tmp_path / "my_peers.py").write_text(peers, encoding="utf-8")
    (tmp_path / "peers.yaml").write_text(config, encoding="utf-8")
    (tmp_path / "test_peers.py").write_text(test, encoding="utf-8")
    code, text = run_program(tmp_path, "pytest", "-q", "test_peers.py", "-p", "no:cacheprovider")
    assert code == 0, text


def test_the_federated_run_in_fifteen_lines_learns(tmp_path: Path) -> None:
    (config,) = [block for block in code_blocks(DOCS / "configuration.md", "yaml") if "count: 20" in block]
    assert len(config.splitlines()) <= 15
    (tmp_path / "config.yaml").write_text(config, encoding="utf-8")
    code, said = run_program(tmp_path, "roleml", "check", "config.yaml")
    assert code == 0, said
    code, said = run_program(tmp_path, "roleml", "simulate", "config.yaml")
    assert code == 0, said
    accuracy = re.findall(r"accuracy (0\.\d+)", said)[-1]  # the earlier ones show the progress
    assert float(accuracy) > 0.85


@pytest.fixture
def own_application(tmp_path: Path) -> Path:
    create("torch", tmp_path / "my-app")
    return tmp_path / "my-app"


def accuracy_of(application: Path, command: str) -> float:
    code, said = run_program(application, *shlex.split(command), "--json")
    assert code == 0, said
    return float(re.findall(r'"test_accuracy": (\d\.\d+)', said)[0])


def test_the_guide_to_own_data_trains_on_images_in_a_folder(own_application: Path) -> None:
    for name, colour in (("cat", "orange"), ("dog", "blue")):
        folder = own_application / "photos" / name
        folder.mkdir(parents=True)
        for number in range(50):
            photo = Image.new("RGB", (90, 70), (number, 2 * number, 3 * number))
            photo.paste(colour, (20, 10, 70, 60))
            photo.save(folder / f"{number}.jpg")
    (own_application / "config.yaml").write_text(code_blocks(DOCS / "own-data.md", "yml")[0])
    assert accuracy_of(own_application, "roleml simulate config.yaml") > 0.9


def test_the_guide_to_own_data_trains_on_a_table(own_application: Path) -> None:
    draw = random.Random(1)
    rows = [f"{'abc'[at % 3]},{('ill', 'well')[at % 2]},{draw.gauss(at % 2, 0.1)}\n" for at in range(300)]
    (own_application / "patients.csv").write_text("clinic,diagnosis,marker\n" + "".join(rows))
    (command,) = re.findall("roleml train .*", code_blocks(DOCS / "own-data.md", "console")[0])
    assert accuracy_of(own_application, command) > 0.9


def test_the_files_of_the_systemd_unit_in_the_manual_exist() -> None:
    page = DOCS / "deployment.md"
    unit = configparser.ConfigParser(interpolation=None)
    unit.optionxform = str  # type: ignore[assignment,method-assign]
    unit.read_string(code_blocks(page, "ini")[0])
    service = unit["Service"]
    (config,) = [text for text in code_blocks(page, "yaml") if "log_file_path" in text]
    device = yaml.safe_load(config)
    commands = "".join(code_blocks(page, "console"))
    _, *words = shlex.split(service["ExecStart"])
    options = parser().parse_args(words)
    password = parse_qs(urlsplit(device["broker"]).query)["password_file"][0]

    assert f"useradd --system {service['User']}\n" in commands
    assert f"-o {service['User']} password {password}\n" in commands
    assert device["log_file_path"] == f"/var/log/{service['LogsDirectory']}"
    assert options.ready_file.parent == Path("/run", service["RuntimeDirectory"])
    assert f"`{options.config}`" in page.read_text(encoding="utf-8")
    assert int(service["SuccessExitStatus"]) == 128 + signal.SIGTERM
