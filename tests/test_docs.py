"""The parts of the manual that are generated, and the parts that can be run."""

from __future__ import annotations

import builtins
import configparser
import importlib.util
import json
import re
import shlex
import signal
import tomllib
from functools import cache
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import jsonschema
import pytest
import yaml

import roleml.essentials as rml
from roleml.cli.main import parser
from roleml.cli.new.project import create
from roleml.core.builders.errors import Problems
from roleml.core.builders.keys import ELEMENT_IMPLEMENTATION, json_schema
from roleml.experiments.checks.files import check_file
from roleml.experiments.device_profiles import PROFILES
from roleml.experiments.short_form.choices.options import TRAINING
from roleml.hub.site_rules.settings import DEVICE_FILE, HUB_FILE
from roleml.library.conductor.fleet import FLEET
from roleml.library.conductor.types import validate_run_spec_template
from roleml.shared.yaml_files import load_yaml
from roleml.simulation import Experiment
from roleml.simulation.simulated_devices.device import check_devices
from roleml.simulation.sweep.options import SWEEP
from tests.manual import (
    API_PAGES,
    DOCS,
    MANUAL,
    NOT_RUN,
    PAGES,
    SAMPLE_DATA,
    code_blocks,
    command_lines,
    commands_to_run,
    is_run,
    prepare,
    shortened,
    type_in,
    write_named_blocks,
    write_sample_data,
)
from tests.programs import ROOT, run_program
from tests.released.releases import RELEASES
from tests.shown_output import assert_shown, examples_of, outputs_of, python_output_of


@cache
def load_generator() -> object:
    spec = importlib.util.spec_from_file_location("docs_generate", DOCS / "tools/generate.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(DOCS / "tools")
        spec.loader.exec_module(module)
    return module


@pytest.mark.check
def test_the_generated_pages_are_up_to_date() -> None:
    for path, text in load_generator().files().items():
        assert path.read_text(encoding="utf-8") == text, f"{path.name} is out of date: make schema"


def test_the_schema_of_runs_reaches_the_keys_of_devices() -> None:
    validator = jsonschema.Draft202012Validator(load_generator().run_schema())
    assert validator.is_valid({"experiment": {"devices": {"a": {"speed": [0.1, 1]}}}})
    assert not validator.is_valid({"experiment": {"devices": {"a": {"speed": "fast"}}}})


@pytest.mark.parametrize("page", MANUAL, ids=lambda page: page.name)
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
    page = DOCS / "reference/files.md"
    (broken,) = code_blocks(page, "yml")
    shown = code_blocks(page, "text")[-1]
    monkeypatch.chdir(tmp_path)
    (tmp_path / "server.yaml").write_text(broken, encoding="utf-8")
    with pytest.raises(ValueError) as raised:
        rml.ActorBuilder().load_file("server.yaml")
    assert str(raised.value).split() == shown.split()


#: Files that the reader creates.
WRITTEN_BY_READERS = {"my_roles.py", "screening.py", "train.py"}
#: Names from other packages, RoleML 0.3 and Python's library that are in the manual.
OF_OTHERS = {
    *("tz_convert", "tz_localize"),
    "reload",
    "set_start_method",
    "TensorDataset",
    "PyDataset",
    "NoNewPrivileges",
    "AbstractIOReference",
    "AMQPConnectorException",
    "SelectorIOServicesAdapter",
    "AUC",
    "ClientApp",
    "CrossEntropyLoss",
    "DataLoader",
    "DistributedSampler",
    "GradScaler",
    "LightningDataModule",
    "LightningModule",
    "OneCycleLR",
    "Rescaling",
    "from_list",
    "train_on_batch",
    "get_worker_info",
    "SubsetRandomSampler",
    "WeakKeyDictionary",
    "WeightedRandomSampler",
    "ProcedureInvoker",
    "Random",
    "DataFrame",
    "ServerApp",
    "SuperLink",
    "SuperNode",
    "Embedding",
    "GroupNorm",
    "LayerNorm",
    "cuda",
    "flatten",
    "rand",
    "read_csv",
    "reshape",
    "requires_grad_",
    "today",
}
#: test_readme.py and test_release.py run the README's examples, in new environments.
#: The code of tutorial.md needs a hub with sites, and test_docs_hub.py runs it.
WITH_CODE = [page for page in MANUAL if code_blocks(page, "python") and page.name != "tutorial.md"]
#: The commands of security.md need the administrator of a RabbitMQ, and test_readme.py runs them.
WITH_COMMANDS = [page for page in MANUAL if commands_to_run(page) and page.name != "security.md"]
#: The pages that show the output of commands with a broker -> the file of the test that compares it.
SHOWN_WITH_BROKER = {
    "monitoring.md": "test_readme.py",
    "tutorial.md": "test_docs_hub.py",
    "hub.md": "test_docs_hub.py",
    "site-owner.md": "test_docs_hub.py",
    "site-rules.md": "test_docs_hub.py",
    "site-network.md": "test_docs_hub.py",
    "own-machines.md": "examples/test_on_own_machines.py",
    "own-devices.md": "hub/test_ten_nights.py",
    "upkeep.md": "released/test_upkeep.py",
}
#: Patterns that the output of a page's commands must contain.
PRINTS = {
    "first-roles.md": [r"worker1/worker wants 1, and", r"worker2/worker wants 3, and"],
    "files.md": [r"round 20/20 +accuracy 0\.(8[5-9]|9)"],
    "library-roles.md": [r"trained on \d+ samples, accuracy 0\.[89]"],
}


def with_marks(pages: list[Path]) -> list[object]:
    """Return the pages as a test's rows. Those that a newcomer reads later run in `make test-long`."""
    first_parts = ("get-started", "train")
    return [
        pytest.param(page, id=page.name, marks=[] if page.parent.name in first_parts else [pytest.mark.long])
        for page in pages
    ]


def program_of(page: Path) -> str:
    """Return all Python code of a page."""
    return "\n".join(code_blocks(page, "python"))


@pytest.mark.parametrize("page", with_marks(WITH_CODE))
def test_the_python_of_a_page_runs_from_top_to_bottom(page: Path, tmp_path: Path) -> None:
    prepare(tmp_path, page)
    (tmp_path / "page.py").write_text(program_of(page), encoding="utf-8")
    code, said = run_program(tmp_path, "page", PYTHONWARNINGS="error")
    assert code == 0, said
    assert_shown(python_output_of(page), said)


@pytest.mark.parametrize("page", with_marks(WITH_COMMANDS))
def test_the_commands_of_a_page_run_from_top_to_bottom(page: Path, tmp_path: Path) -> None:
    prepare(tmp_path, page)
    commands = commands_to_run(page)
    outputs = outputs_of(tmp_path, commands)
    for pattern in PRINTS.get(page.name, []):
        assert re.search(pattern, "".join(outputs)), "".join(outputs)
    remaining = zip(commands, outputs, strict=True)
    for example in examples_of(page, with_broker=False):
        if is_run(page, example.command):
            typed = shortened(example.command)
            assert_shown(example.lines, next(said for line, said in remaining if line.startswith(typed)))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_a_page_shows_only_output_that_a_test_compares(page: Path) -> None:
    for command, lines in examples_of(page, with_broker=False):
        is_run_as_shown = is_run(page, command) and shortened(command) == command
        assert is_run_as_shown or not lines, command
    if any(lines for _, lines in examples_of(page, with_broker=True)):
        assert "tests.shown_output" in (ROOT / "tests" / SHOWN_WITH_BROKER[page.name]).read_text("utf-8")


@pytest.mark.parametrize(
    ("architecture", "metric"),
    [("push_sum.PushSum", "val_own_accuracy"), ("distillation.Distillation", "clients.val_accuracy")],
)
def test_the_architectures_with_code_at_the_clients_follow_a_schedule(
    architecture: str, metric: str, tmp_path: Path
) -> None:
    prepare(tmp_path, DOCS / "write-roles/peers.md")
    write_named_blocks(tmp_path, DOCS / "reference/extending.md")
    train = f"roleml train digits --model mlp --clients 2 --rounds 2 --architecture {architecture}"
    type_in(tmp_path, [f"{train} --lr '[0, 0.2]' --output run"])
    records = map(json.loads, (tmp_path / "run/record.jsonl").read_text(encoding="utf-8").splitlines())
    first, second = [each[metric] for each in records if metric in each]
    assert first < 0.2, "a rate of 0 leaves the models untrained"
    assert second > 0.3, "one epoch takes them well above chance"


@pytest.mark.extra
def test_the_recipe_for_an_odds_ratio_gives_that_of_the_contingency_table(tmp_path: Path) -> None:
    (recipe,) = [code for code in code_blocks(DOCS / "reference/frameworks.md", "python") if "odds" in code]
    (tmp_path / "recipe.py").write_text(recipe, encoding="utf-8")
    code, said = run_program(tmp_path, "recipe")
    assert code == 0, said
    treated_odds = 150 / 300
    untreated_odds = 50 / 400
    assert float(said.split()[-1]) == treated_odds / untreated_odds


def test_each_reason_not_to_run_a_command_and_each_expected_output_is_used() -> None:
    shown = [f"{page.name}: {line}" for page in PAGES for line in command_lines(page)]
    for reason, pattern in NOT_RUN.items():
        assert any(re.search(pattern, line) for line in shown), reason
    assert set(PRINTS) <= {page.name for page in WITH_COMMANDS}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_a_page_that_uses_the_sample_data_says_how_to_make_them(page: Path) -> None:
    examples = "\n".join([*commands_to_run(page), program_of(page)])
    assert not re.search(r"\b(photos|patients\.csv)", examples) or SAMPLE_DATA in command_lines(page)


def test_the_sample_data_replace_nothing(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "patients.csv").write_text("mine", encoding="utf-8")
    (tmp_path / "photos").mkdir()
    write_sample_data(tmp_path)
    assert (tmp_path / "patients.csv").read_text(encoding="utf-8") == "mine"
    assert not list((tmp_path / "photos").iterdir())
    assert capsys.readouterr().out.count("already exists") == 2
    assert len((tmp_path / "tickets.csv").read_text(encoding="utf-8").splitlines()) == 301


def test_the_readme_of_the_examples_lists_each_folder_once() -> None:
    readme = (ROOT / "examples/README.md").read_text(encoding="utf-8")
    listed = re.findall(r"^\| [\[`](\w+)[\]`]", readme, re.MULTILINE)
    files = [file for kind in ("md", "yaml", "csv") for file in ROOT.glob(f"examples/*/*.{kind}")]
    assert sorted(listed) == sorted({file.parent.name for file in files})


def commands_of(page: Path) -> list[list[str]]:
    """Return the words of each command on a page, without redirections."""
    plain = [re.sub(r'eval "\$\((.*)\)"', r"\1", line) for line in command_lines(page)]
    plain = [line.replace("$ROLEML_BROKER", "amqp://host") for line in plain]
    parts = [part for line in plain for part in line.split(" && ")]
    return [shlex.split(re.sub(r" [<>|] .*", "", part)) for part in parts]


def test_every_command_in_the_manual_is_valid(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("devices.txt").write_text("sensor001", encoding="utf-8")  # the parser reads `--sites @devices.txt`
    targets = re.findall(r"^([a-z-]+):.*##", (ROOT / "Makefile").read_text(encoding="utf-8"), re.MULTILINE)
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["optional-dependencies"]
    root_parser = parser()
    seen = 0
    for page in PAGES:
        for words in commands_of(page):
            program, *arguments = words
            if "--help" in arguments or arguments[:1] == ["help"]:
                continue  # ends the program; the page's own test runs it
            if program.endswith("roleml"):
                root_parser.parse_args(arguments)  # ends the test with an error message
                seen += 1
            elif program == "make":
                assert arguments[0] in targets, f"{page.name}: make {arguments[0]}"
            elif program == "pip":
                assert not re.search(r"(^| |\./)roleml", " ".join(arguments)), "that is not this version"
                for extra in re.findall(r"\[(\w+)\]", " ".join(arguments)):
                    assert extra in extras, f"{page.name}: there is no extra {extra}"
            elif "/" in program:
                assert (ROOT / program).exists(), f"{page.name}: {program}"
    assert seen > 50


SECTIONS = {"federated": TRAINING, "fleet": FLEET, "sweep": SWEEP}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_parts_of_configurations_in_the_manual_are_yaml(page: Path, tmp_path: Path) -> None:
    for number, block in enumerate(code_blocks(page, "yml")):
        file = tmp_path / f"{number}.yml"
        file.write_text(block.replace("9f2c...", "9f2c" * 16), encoding="utf-8")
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
        problems = Problems()
        if sections := SECTIONS.keys() & content.keys():
            for name in sections:
                SECTIONS[name].check(content[name], (name,), problems)
            problems.raise_if_any()
        elif "dataset" in content:  # the elements of a role
            for name, element in content.items():
                ELEMENT_IMPLEMENTATION.check(element, (name,), problems)
            problems.raise_if_any()
        elif page.name in (
            "sandbox.md",
            "site-rules.md",
            "site-network.md",
            "own-devices.md",
        ):
            (HUB_FILE if "users" in content else DEVICE_FILE).check(content, (), problems)
            problems.raise_if_any()
        elif all(isinstance(value, dict) or value in list(PROFILES) for value in content.values()):
            check_devices(content)
        elif page.name != "files.md":  # that page has an invalid example, see below
            assert set(content) <= known


def test_all_languages_of_code_blocks_are_tested() -> None:
    tested = {"python", "yaml", "yml", "console", "bash", "text", "ini", "{toctree}"}
    for page in [*PAGES, *API_PAGES]:
        languages = re.findall(r"^```([^\s`]+)$", page.read_text(encoding="utf-8"), re.MULTILINE)
        assert set(languages) <= tested, page.name


@pytest.mark.parametrize("page", API_PAGES, ids=lambda page: page.stem)
def test_the_modules_of_the_reference_exist(page: Path) -> None:
    modules = re.findall(r"^## (\S+)$", page.read_text(encoding="utf-8"), re.MULTILINE)
    assert modules
    for module in modules:
        assert importlib.import_module(module).__doc__, f"{module} has no docstring"
        assert importlib.import_module(module).__all__


def test_the_index_lists_each_page() -> None:
    rows = re.findall(r"^- \[.+\]\((\S+)\)$", (DOCS / "index.md").read_text("utf-8"), re.MULTILINE)
    rows.remove("../CHANGELOG.md")
    assert sorted(["index.md", *rows]) == sorted(page.relative_to(DOCS).as_posix() for page in MANUAL)


EXAMPLE_PAGES = [page for page in ROOT.glob("examples/**/*.md") if "node_modules" not in page.parts]


def anchors_of(page: Path) -> set[str]:
    prose = re.sub(r"(?s)```.*?```", "", page.read_text(encoding="utf-8"))
    headings = re.findall(r"^#+ (.+)", prose, re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


@pytest.mark.check
def test_links_between_pages_are_valid() -> None:
    beside_programs = [*EXAMPLE_PAGES, *ROOT.glob("b*/*.md"), *ROOT.glob("tests/*/*.md")]
    beside_programs += ROOT.glob("roleml/**/*.md")
    for page in [*PAGES, *API_PAGES, *ROOT.glob("*.md"), *beside_programs]:
        for name, anchor in re.findall(r"\]\(([^)#:]*)(?:#([^)]*))?\)", page.read_text(encoding="utf-8")):
            target = page.parent / name if name else page
            assert target.exists(), f"{page.name} links to {name}"
            assert not anchor or anchor in anchors_of(target), f"{page.name} links to {name}#{anchor}"


def test_only_the_pages_on_upgrading_name_releases_by_their_commits() -> None:
    commits = [release[:7] for release in RELEASES]
    pages = [*PAGES, *API_PAGES, *ROOT.glob("*.md"), *ROOT.glob("b*/*.md")]
    pages += [*EXAMPLE_PAGES, *ROOT.glob("roleml/**/*.md")]
    naming = {page.name for page in pages if re.search("|".join(commits), page.read_text(encoding="utf-8"))}
    assert naming == {"upgrading.md"}
    upgrading = (ROOT / "docs/reference/upgrading.md").read_text(encoding="utf-8")
    assert all(release in upgrading for release in RELEASES[RELEASES.index("bb80bcb1") :])


def test_the_pages_that_messages_and_comments_name_exist() -> None:
    """This covers the texts of errors, `--help` and `roleml explain`, which are all in these files."""
    files = [ROOT / "Makefile", *ROOT.glob("*.*ml"), *ROOT.glob("brokers/*.*")]
    files += [
        file
        for kind in ("py", "md", "yaml", "tmpl")
        for each in ("roleml", "examples")
        for file in (ROOT / each).rglob(f"*.{kind}")
        if "node_modules" not in file.parts
    ]
    for file in files:
        text = file.read_text(encoding="utf-8")
        for name, anchor in re.findall(r"(docs/[\w/.-]+\.(?:md|json))(?:#([\w-]+))?", text):
            assert (ROOT / name).exists(), f"{file} names {name}"
            assert not anchor or anchor in anchors_of(ROOT / name), f"{file} names {name}#{anchor}"


def test_the_page_of_environment_variables_has_those_of_the_source() -> None:
    source = "".join(file.read_text(encoding="utf-8") for file in ROOT.glob("roleml/**/*.py"))
    page = (DOCS / "reference/cli.md").read_text(encoding="utf-8")
    variable = re.compile(r"\bROLEML_[A-Z_]+")
    assert set(variable.findall(page)) == set(variable.findall(source))


#: A sign that an example needs a package that `make demo` lacks -> the names of packages or extras with it.
HEAVY_PACKAGES = {
    r"(import|from) torch|torchrun|torch\.nn": "torch|lightning|lora|records|vision",
    r"(import|from) pandas": "pandas",
    r"(import|from) lightning": "lightning",
    r"(import|from) keras": "keras",
}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_a_page_says_that_an_example_needs_a_heavy_package(page: Path) -> None:
    prose_so_far = ""
    for section in page.read_text(encoding="utf-8").split("\n## "):
        pieces = section.split("```")
        prose_so_far += "".join(pieces[::2])
        for sign, names in HEAVY_PACKAGES.items():
            if re.search(sign, "".join(pieces[1::2])):
                sentence = rf"(?is)\bneeds?\b((?!\.\s).)*({names})"
                assert re.search(sentence, prose_so_far), f"{section.splitlines()[0]} needs {names}"


def test_the_python_files_that_the_manual_names_exist() -> None:
    folders = ("benchmarks", "docs", "examples", "roleml", "tests")
    files = {path.as_posix() for folder in folders for path in (ROOT / folder).rglob("*.py")}
    files |= {path.as_posix() for path in ROOT.glob("*.py")}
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


OF_SCIKIT_LEARN = {
    *("LinearRegression", "LogisticRegression", "ElasticNet", "PoissonRegressor", "HuberRegressor"),
    *"Binarizer FunctionTransformer MinMaxScaler Normalizer PCA PolynomialFeatures RBFSampler".split(),
    *("ColumnTransformer", "OneHotEncoder", "SimpleImputer", "StandardScaler"),
}


def test_the_classes_and_functions_that_the_manual_names_exist() -> None:
    alerts = (ROOT / "examples/prometheus/alerts.yaml").read_text(encoding="utf-8")
    defined, seen = defined_names() | set(re.findall(r"- alert: (\w+)", alerts)), 0
    for page in [*PAGES, ROOT / "CONTRIBUTING.md"]:
        prose, *blocks = re.split(r"(```.*?```)", page.read_text(encoding="utf-8"), flags=re.DOTALL)
        prose, shown = "".join([prose, *blocks[1::2]]), set(re.findall(r"\w+", "".join(blocks[::2])))
        for name, called in re.findall(r"`([\w.]+)(\([^`\n]*\))?`", prose):
            last = name.rpartition(".")[2]
            if called or re.fullmatch(r"([A-Z]+[a-z0-9]+){2,}", last):
                assert last in defined | shown | OF_OTHERS | OF_SCIKIT_LEARN, f"{page.name} names {name}"
                seen += 1
            if name.startswith("roleml."):
                assert is_there(name), f"{page.name} names {name}"
        for package, table in re.findall(r"\| (?:class )?in `(roleml[\w.]+)` \|[^\n]*\n((?:\|.*\n)+)", prose):
            for name in re.findall(r"^\| `([\w.]+)`", table, re.MULTILINE):
                assert is_there(f"{package}.{name}"), f"{page.name} names {package}.{name}"
    assert seen > 100


def test_a_complete_federated_run_has_fifteen_lines() -> None:
    (config,) = [block for block in code_blocks(DOCS / "reference/files.md", "yaml") if "count: 20" in block]
    _name, *lines = config.splitlines()
    assert len(lines) <= 15


def test_the_guide_to_own_data_trains_on_images_in_a_folder(tmp_path: Path) -> None:
    page, application = DOCS / "train/data-and-clients.md", tmp_path / "my-app"
    create("torch", application)
    prepare(application, page)
    (application / "config.yaml").write_text(code_blocks(page, "yml")[0])
    said = type_in(application, ["roleml simulate config.yaml --json"])
    assert float(re.findall(r'"test_accuracy": (\d\.\d+)', said)[0]) > 0.9


def test_the_files_of_the_systemd_unit_in_the_manual_exist() -> None:
    page = DOCS / "reference/services.md"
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
