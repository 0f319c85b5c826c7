"""The command that compares the methods of `examples/baselines`, and the method of its guide."""

from __future__ import annotations

import csv
import importlib
import shutil
import statistics
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pytest
import torch
from PIL import Image
from torch.utils.flop_counter import FlopCounterMode

from examples.baselines import compare
from examples.baselines.networks import CNN
from roleml import federated
from roleml.library.algorithms import make_algorithm
from roleml.library.architectures import make_architecture
from roleml.library.rounds.schedules import Schedule
from tests.manual import DOCS, write_named_blocks

SMALL = ["--set", "data=digits", "--set", "clients=3", "--set", "per_round=2", "--set", "rounds=1"]
ONE_RATE = ["--lr", "0.2", "0.2", "--seeds", "1"]
WORK = "clients' work (GFLOP)"
OWN_METHODS = """
from roleml.federated import Algorithm

class Same(Algorithm):
    def __init__(self, idle=0):
        self.idle = idle

class Longer(Algorithm):
    def train(self, local, state):
        for _ in range(4):
            local.train()
        return local.weights(), None
"""


@pytest.fixture(autouse=True)
def _folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    yield
    for file in (*compare.HERE.glob("*.py"), *tmp_path.glob("*.py")):
        sys.modules.pop(file.stem, None)


@pytest.fixture
def done(monkeypatch: pytest.MonkeyPatch) -> list[tuple[dict[str, Any], Any]]:
    """The options and the result of each run."""
    found = []
    train = federated.train

    def watched(**options: Any) -> Any:
        found.append((options, train(**options)))
        return found[-1][1]

    monkeypatch.setattr(federated, "train", watched)
    return found


def read_table() -> dict[tuple[str, str], dict[str, str]]:
    with Path("comparison/comparison.csv").open(encoding="utf-8") as file:
        return {(row["method"], row["column"]): row for row in csv.DictReader(file)}


def test_the_table_has_the_test_scores_of_the_trial_that_wins_on_validation_data(
    tmp_path: Path, done: Any
) -> None:
    write_named_blocks(tmp_path, DOCS / "methods/compare-a-method.md")
    own = "my_method.SelfDistillation:weight=0.1,1"
    assert compare.main(["--add", own, "--only", "local", "--seeds", "2", "--rates", "2", *SMALL]) == 0
    table = read_table()
    assert ("local", "shared accuracy (%)") not in table
    assert len(table) == 9
    for name, (*trials, (options, second)) in {"SelfDistillation": done[:5], "local": done[5:]}.items():
        assert [each["seed"] for each, _ in trials] == [0] * int(table[name, WORK]["trials"])
        assert all(each["reset_optimizer"] for each, _ in trials)
        chosen, first = max(trials, key=lambda trial: trial[1].result["clients.val_accuracy"])
        assert options == {**chosen, "seed": 1, "output": options["output"]}
        worst = [100 * run.result["clients.test_accuracy.worst"] for run in (first, second)]
        row = table[name, "worst client (%)"]
        assert float(row["mean"]) == pytest.approx(statistics.mean(worst))
        assert float(row["standard deviation"]) == pytest.approx(statistics.stdev(worst))
    weights = (64 + 1) * 64 + (64 + 1) * 10
    assert float(table["SelfDistillation", "total MB"]["mean"]) == pytest.approx(2 * 2 * 4 * weights / 1e6)
    assert "| local | lr " in Path("comparison/comparison.md").read_text(encoding="utf-8")
    with Image.open("comparison/comparison.png") as plot:
        assert plot.width > plot.height


@pytest.mark.long
def test_an_idle_option_changes_only_the_number_of_trials() -> None:
    Path("mine.py").write_text(OWN_METHODS, encoding="utf-8")
    tuning = ["--lr", "0.005", "50", "--rates", "3", "--seeds", "1"]
    assert compare.main(["--add", "mine.Same:idle=0,1", "--only", "FedAvg", *tuning, *SMALL]) == 0
    same, fedavg = (read_table()[name, "shared accuracy (%)"] for name in ("Same", "FedAvg"))
    assert same["mean"] == fedavg["mean"]
    assert [(row["trials"], row["at an end"]) for row in (same, fedavg)] == [("6", "idle"), ("3", "")]
    text = Path("comparison/comparison.md").read_text(encoding="utf-8")
    assert "| Same | lr 0.5, idle 0† | 6 |" in text
    assert "† at an end" in text


def test_the_work_is_that_of_the_rounds_and_of_one_fine_tuning_as_torch_counts_it(done: Any) -> None:
    Path("mine.py").write_text(OWN_METHODS, encoding="utf-8")
    added = ["mine.Longer", "fine_tuning.FineTunedFedAvg:tuning_passes=2", "pfedme.PFedMe:steps=3"]
    arguments = [word for each in added for word in ("--add", each)]
    assert compare.main([*arguments, "--only", "FedAvg", *ONE_RATE, *SMALL, "--set", "per_round=3"]) == 0
    run = done[-1][1]
    with FlopCounterMode(display=False) as epoch:
        run.model(torch.as_tensor(run.data.arrays("train")[0])).sum().backward()
    for name, epochs in {"FedAvg": 1, "Longer": 4, "FineTunedFedAvg": 3, "PFedMe": 3}.items():
        assert 1e9 * float(read_table()[name, WORK]["mean"]) == pytest.approx(
            epochs * epoch.get_total_flops()
        )


def test_a_further_run_counts_the_work_that_a_stack_hides() -> None:
    found = []
    for faster in (["--set", "stack=2"], []):
        assert compare.main(["--only", "FedAvg", *ONE_RATE, *SMALL, *faster]) == 0
        found.append(read_table()["FedAvg", WORK]["mean"])
        shutil.rmtree("comparison")
    assert found[0] == found[1]


def test_fedbabu_also_fine_tunes_at_clients_that_no_round_has_drawn() -> None:
    random = np.random.default_rng(0)
    client, kind = np.arange(800) // 200, np.arange(800) % 2
    x = 2 * random.normal(size=(2, 10))[kind] + random.normal(size=(800, 10))
    np.savez("tastes.npz", x=x.astype("float32"), y=(kind + client) % 2, client=client)
    settings = ["data=tastes.npz", "by=client", "clients=null", "alpha=null", "per_round=1", "rounds=1"]
    arguments = [word for each in settings for word in ("--set", each)]
    assert compare.main(["--only", "FedBABU", *ONE_RATE, *arguments]) == 0
    assert float(read_table()["FedBABU", "worst client (%)"]["mean"]) > 90


def test_a_comparison_continues_and_repeats_only_a_changed_method(done: Any, capsys: Any) -> None:
    def run(*arguments: str) -> list[Any]:
        done.clear()
        sys.modules.pop("mine", None)
        importlib.invalidate_caches()
        assert compare.main([*arguments, *ONE_RATE, *SMALL]) == 0
        return [options.get("algorithm", "local") for options, _ in done]

    def interrupted(**options: Any) -> Any:
        if "architecture" in options:
            raise KeyboardInterrupt
        return train(**options)

    train = federated.train
    rivals = ["--only", "FedAvg", "local"]
    with mock.patch.object(federated, "train", interrupted), pytest.raises(KeyboardInterrupt):
        run(*rivals)
    assert run(*rivals) == ["local"]
    first = read_table()
    for source in (OWN_METHODS, OWN_METHODS + "# changed"):
        Path("mine.py").write_text(source, encoding="utf-8")
        assert run(*rivals, "--add", "mine.Same") == ["mine.Same"]
    assert run(*rivals, "--add", "mine.Same") == []
    assert read_table().items() > first.items()

    for other, reason in {"--set=rounds=2": "settings (rounds 1)", "--output=.": "not a comparison"}.items():
        assert compare.main([*rivals, *SMALL, other]) == 2
        assert reason in capsys.readouterr().err


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("decay", "rates"),
    [("0.5", [0.2, 0.1, 0.05]), ("cosine", [0.2, 0.15, 0.05]), ("{2: 0.1}", [0.2, 0.2, 0.02])],
)
def test_the_rate_may_decay(decay: str, rates: list[float], done: Any) -> None:
    assert compare.main(["--only", "FedAvg", "--decay", decay, *ONE_RATE, *SMALL, "--set", "rounds=3"]) == 0
    ((options, _),) = done
    assert list(map(Schedule(options["lr"], 3), range(3))) == pytest.approx(rates)


def test_a_method_that_always_diverges_is_reported_as_failed(capsys: pytest.CaptureFixture[str]) -> None:
    assert compare.main(["--only", "FedAvg", "--lr", "1e30", "1e31", "--rates", "2", *SMALL]) == 1
    assert "| failed | failed |" in capsys.readouterr().out


def test_a_rival_that_rejects_an_option_does_not_cost_the_other_rows(capsys: Any) -> None:
    secure = ["--set", "updates=secure-sum", "--set", "per_round=3"]
    assert compare.main(["--only", "FedAvg", "FedProto", *ONE_RATE, *SMALL, *secure]) == 1
    printed = capsys.readouterr()
    fedavg, fedproto = (line.split("|")[4:-1] for line in printed.out.splitlines()[2:])
    assert [bool(cell.strip()) for cell in fedavg] == [True, True, False, True, True]  # no worst client
    assert fedproto == [" failed "] * 5
    assert "'secure-sum' would not hide" in printed.err


def test_a_wrong_option_stops_the_comparison_before_it_writes_anything(capsys: Any) -> None:
    assert compare.main(["--set", "rouns=3", *SMALL]) == 2
    assert "did you mean 'rounds'" in capsys.readouterr().err
    assert not Path("comparison").exists()


def test_numbers_may_have_an_exponent() -> None:
    parsed = compare.parse(["--add", "fedprox:mu=1e-3,1e-2", "--set", "optimizer={options: {eps: 1e-8}}"])
    assert parsed.add == [compare.Method("fedprox", "fedprox", ("mu", [0.001, 0.01]))]
    assert parsed.set == [("optimizer", {"options": {"eps": 1e-8}})]


def test_an_added_selector_is_passed_as_the_architecture() -> None:
    method = compare.own_method("examples.baselines.power_of_choice.PowerOfChoice:candidates=2,3")
    options = method.options(method.trials([0.1])[0])
    assert make_architecture(options["architecture"]).candidates == 2


def test_a_copy_of_a_rival_is_not_mistaken_for_the_rival(capsys: Any) -> None:
    assert compare.own_method("examples.baselines.moon.MOON").name == "examples.baselines.moon.MOON"
    for file, arguments in {
        "moon": ["--add", "moon.MOON"],
        "networks": ["--set", "model=networks.CNN"],
    }.items():
        Path(f"{file}.py").touch()
        with pytest.raises(SystemExit):
            compare.main(arguments)
        assert f"your {file}.py has the same name" in capsys.readouterr().err


def test_each_method_accepts_its_trials_which_have_all_rates() -> None:
    sys.path.append(str(compare.HERE))
    importlib.invalidate_caches()
    makers = {"algorithm": make_algorithm, "architecture": make_architecture}
    for method in compare.METHODS:
        trials = method.trials([0.1, 0.2, 0.3])
        assert {trial["lr"] for trial in trials} == {0.1, 0.2, 0.3}
        for trial in trials:
            makers[method.kind](method.options(trial)[method.kind])
    for algorithm in compare.ATTACKS.values():
        make_algorithm(algorithm)


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        (["--add", "a.B:mu="], "write mu=A,B"),
        (["--add", "fedadam:lr=1,2"], "which --lr sets"),
        (["--decay", "1.5"], "is not a decay"),
        (["--decay", "{late: 0.1}"], "is not a decay"),
        (["--rates", "0"], "must be above 0"),
        (["--rates", "1"], "one rate cannot cover a range"),
        (["--set", "lr=0.1"], "chooses 'lr'"),
        (["--set", "checkpoint=saved"], "cannot share one checkpoint"),
        (["--set", "epsilon=3"], "which differential privacy does not cover"),
        (["--set", "merger={type"], "not valid YAML"),
        (["--add", "moon.Sun"], "cannot import moon.Sun"),
        (["--only", "attacks"], "add FedAvg"),
    ],
)
def test_wrong_arguments_are_rejected(arguments: list[str], reason: str, capsys: Any) -> None:
    with pytest.raises(SystemExit):
        compare.main(arguments)
    assert reason in capsys.readouterr().err


def test_the_network_for_cifar_gets_its_classes_from_the_data() -> None:
    images = np.random.default_rng(0).random((30, 3, 32, 32), dtype=np.float32)
    run = federated.train(CNN, (images, np.arange(30) % 3), clients=2, rounds=1, model_args={"hidden": 8})
    assert run.model(torch.zeros(1, 3, 32, 32)).shape == (1, 3)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("data", ["rows/a.csv", "rows"])
def test_other_data_or_another_version_repeat_the_runs(data: str, done: Any, monkeypatch: Any) -> None:
    def count_runs(period: int) -> int:
        rows = "".join(f"{row % 7},{'ab'[row % period == 0]}\n" for row in range(90))
        Path("rows/a.csv").write_text(f"x,y\n{rows}", encoding="utf-8")
        done.clear()
        table = ["--set", f"data={data}", "--set", "target=y", "--set", "alpha=null"]
        one_client = ["--set", "clients=1", "--set", "per_round=1"]
        assert compare.main(["--only", "FedAvg", *ONE_RATE, *SMALL, *table, *one_client]) == 0
        return len(done)

    Path("rows").mkdir()
    assert [count_runs(2), count_runs(2), count_runs(3)] == [1, 0, 1]
    monkeypatch.setattr(compare, "roleml_version", lambda: "roleml 9.0.0")
    assert count_runs(3) == 1


RECURRENT = """
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.body = nn.LSTM(8, 4, batch_first=True)
        self.head = nn.Linear(4, 10)

    def forward(self, x):
        return self.head(self.body(x.reshape(-1, 8, 8))[0][:, -1])
"""


@pytest.mark.long
@pytest.mark.parametrize("statement", ["import helper", "from helper import PASSES"])
def test_a_change_in_an_imported_file_repeats_only_its_method(statement: str, done: Any) -> None:
    Path("mine.py").write_text(f"{statement}\n{OWN_METHODS}", encoding="utf-8")
    Path("helper.py").write_text("from constants import PASSES\n", encoding="utf-8")
    for passes, repeated in ((1, ["mine.Same", "fedavg"]), (1, []), (4, ["mine.Same"])):
        Path("constants.py").write_text(f"PASSES = {passes}\n", encoding="utf-8")
        done.clear()
        assert compare.main(["--add", "mine.Same", "--only", "FedAvg", *ONE_RATE, *SMALL]) == 0
        assert [options["algorithm"] for options, _ in done] == repeated


def test_little_work_keeps_its_digits() -> None:
    assert compare.cell(compare.Row("small", {}, {WORK: (0.0123, 0.0)}), WORK) == "0.012"


def test_the_work_is_empty_if_a_layer_with_weights_is_not_counted() -> None:
    Path("recurrent.py").write_text(RECURRENT, encoding="utf-8")
    assert compare.main(["--only", "FedAvg", *ONE_RATE, *SMALL, "--set", "model=recurrent.Net"]) == 0
    assert ("FedAvg", WORK) not in read_table()


def test_only_the_table_is_on_standard_output(capsys: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def noisy(**options: Any) -> Any:
        sys.stdout.write("a logged warning\n")
        return train(**options)

    train = federated.train
    monkeypatch.setattr(federated, "train", noisy)
    assert compare.main(["--only", "FedAvg", *ONE_RATE, *SMALL]) == 0
    printed = capsys.readouterr()
    assert printed.out == Path("comparison/comparison.md").read_text(encoding="utf-8")
    assert "a logged warning" in printed.err
