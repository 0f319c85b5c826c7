"""Lightning modules against Lightning's own `Trainer`. `test_frameworks.py` runs this file."""

from __future__ import annotations

import warnings
from pathlib import Path
from typing import Any

import lightning
import numpy as np
import pytest
import torch
from sklearn.metrics import f1_score
from torch.utils.data import DataLoader, TensorDataset

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.federated.training import experiment_of
from roleml.hub.execution.format_survey import FormatDescriber
from roleml.library.data import read
from roleml.library.frameworks.lightning.model import LightningModel
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.rounds.results.evaluation import Measuring
from roleml.library.trainers.local_testing import restoring_model
from roleml.messaging.codec import Codec
from tests.federated.personal_algorithms import FineTuned
from tests.frameworks import lightning_models as mine
from tests.frameworks.samples import (
    CLIENTS,
    EQUIVALENT,
    LEARNING,
    SHARES,
    accuracy_with,
    points,
    train_in_order,
)
from tests.frameworks.series_samples import SERIES_TASKS, WINDOW, check_windows


def loader(data: Any) -> DataLoader[Any]:
    return DataLoader(TensorDataset(*map(torch.as_tensor, data)), batch_size=8)


def fit(module: Any, data: Any, epochs: int) -> Any:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # advice on the loader
        outputs = ("logger", "enable_checkpointing", "enable_progress_bar", "enable_model_summary")
        silent: dict[str, Any] = dict.fromkeys(outputs, False)
        lightning.Trainer(max_epochs=epochs, accelerator="cpu", **silent).fit(module, loader(data))
    return module


def assert_same(first: Any, second: Any, tolerance: float = 1e-5) -> None:
    weights = [[each for each in net.state_dict().values() if each.ndim] for net in (first, second)]
    torch.testing.assert_close(*weights, atol=tolerance, rtol=0)


@pytest.mark.parametrize(
    "cls", [mine.Classifier, mine.OneCycle, mine.TwoOptimizers, mine.WithHooks, mine.WithoutForward]
)
def test_one_client_ends_with_the_weights_of_its_own_fit(cls: Any) -> None:
    module = cls()
    run = train_in_order(module, CLIENTS[:1], epochs=2, test=points(20))
    assert_same(run.model, fit(module, CLIENTS[0], epochs=6))


class Forgetting(mine.Classifier):
    def on_train_epoch_start(self) -> None:
        if self.current_epoch % 2 == 0:
            self.trainer.optimizers[0].state.clear()


def test_reset_optimizer_clears_the_modules_own_optimiser_also_after_a_resume() -> None:
    options = {"epochs": 2, "reset_optimizer": True, "checkpoint": "saved", "resume": True}
    train_in_order(mine.Classifier, CLIENTS[:1], rounds=1, **options)
    run = train_in_order(mine.Classifier, CLIENTS[:1], **options)
    assert_same(run.model, fit(Forgetting(), CLIENTS[0], epochs=6))


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("cls", [mine.OneCycle, mine.WithHooks, mine.MovingAverage, mine.CarriesOver])
def test_personalising_leaves_the_training_of_a_module_alone(cls: Any) -> None:
    options = {"validation": points(20), "per_round": 1, "rounds": 3}
    tuned, usual = (train_in_order(cls, algorithm=each, **options) for each in (FineTuned, "fedavg"))
    assert [each["val_loss"] for each in tuned.metrics] == [each["val_loss"] for each in usual.metrics]
    assert tuned.result["clients.val_loss.count"] == 2


class Annealing(mine.Classifier):
    def on_train_start(self) -> None:
        self.net[0].weight.data *= 2

    def configure_optimizers(self) -> Any:
        optimizer = torch.optim.SGD(self.parameters(), lr=0.3, momentum=0.9)
        return [optimizer], [torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 3)]


class AtPeak(mine.Classifier):
    def configure_optimizers(self) -> Any:
        return torch.optim.SGD(self.parameters(), lr=0.3, momentum=0.9)


def test_personalising_has_the_peak_rate_of_a_scheduler_that_has_ended() -> None:
    run = train_in_order(Annealing, CLIENTS[:2], algorithm=FineTuned, test=points(20), validation=points(20))
    for number, data in enumerate(CLIENTS[:2], 1):
        expected = AtPeak()
        expected.load_state_dict(run.model.state_dict())
        assert_same(run.for_client(f"client{number}").model, fit(expected, data, epochs=2))


ACROSS_ROUNDS = [
    mine.OwnWarmUp,
    mine.AddsGroup,
    mine.FineTuning,
    mine.MovingAverage,
    mine.StochasticAverage,
    mine.PreparesValidation,
    mine.CarriesOver,
]


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("cls", [*ACROSS_ROUNDS, mine.CountingCallback])
def test_objects_stay_alive_across_rounds_and_tests(cls: Any) -> None:
    run = train_in_order(cls, CLIENTS[:1], epochs=2, test=points(20))
    assert_same(run.model, fit(cls(), CLIENTS[0], epochs=6))


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("cls", ACROSS_ROUNDS)
def test_a_new_model_continues_from_each_stored_state_across_rounds(cls: Any) -> None:
    stored = None
    for _ in range(6):
        model = LightningModel(module=cls, shape=[4], outputs=3, max_epochs=6)
        if stored is not None:
            model.load_state_dict(Codec().decode(stored))
        model.train(list(loader(CLIENTS[0])))
        stored = Codec().encode(model.state_dict())
    assert_same(model.module, fit(cls(), CLIENTS[0], epochs=6))


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("cls", [mine.CountingCallback, mine.FineTuning, mine.MovingAverage])
def test_a_validation_measures_the_given_weights_and_changes_nothing_across_rounds(cls: Any) -> None:
    validating = type("Validating", (cls,), {"validation_step": mine.Validating.validation_step})
    model = LightningModel(module=validating, shape=[4], outputs=3, max_epochs=4)
    x, y = map(torch.tensor, points(20))
    for _ in range(4):
        model.train(list(loader(CLIENTS[0])))
        with restoring_model(model):
            loss = model.test([(x, y)])["loss"]
        assert loss == pytest.approx(torch.nn.MultiMarginLoss()(model.module.eval()(x), y).item())
    assert_same(model.module, fit(cls(), CLIENTS[0], epochs=4))


def test_a_state_of_an_earlier_release_keeps_its_rule_across_rounds() -> None:
    model = LightningModel(module=mine.OwnWarmUp, shape=[4], outputs=3, max_epochs=3)
    model.train([points(8)])
    state = model.state_dict()
    released = ("epochs", "counters", "optimizers", "schedulers", "callbacks")
    state["lightning"]["progress"] = {name: state["lightning"]["progress"][name] for name in released}
    model.load_state_dict(state)
    for _ in range(2):
        model.train([points(8)])
        assert model.module.warm_up.last_epoch == 1


@pytest.mark.parametrize(
    ("cls", "options", "warning"),
    [
        (mine.PlateauOfScore, {}, "lacks 'val_score'"),
        (mine.Pruning, {}, "ModelPruning begins again"),
        (mine.Stopping, {}, "should_stop ends only"),
        (mine.StepsAfterValidation, {}, "step after a validation"),
        (mine.MovingAverage, {"per_round": 1}, "may not get that far"),
    ],
)
def test_what_cannot_work_across_rounds_has_a_warning(
    cls: Any, options: dict[str, Any], warning: str, caplog: pytest.LogCaptureFixture
) -> None:
    train_in_order(cls, rounds=2, validation=points(20), **options)
    assert warning in caplog.text


def test_several_clients_equal_a_loop_that_averages() -> None:
    modules = [mine.Classifier(), mine.Classifier()]
    configured = [module.configure_optimizers() for module in modules]
    for epoch in range(3):
        for module, ([adam], [scheduler]), data in zip(modules, configured, CLIENTS, strict=True):
            for step, (x, y) in enumerate(loader(data), start=epoch * len(loader(data))):
                adam.zero_grad()
                torch.nn.CrossEntropyLoss(label_smoothing=1 / (2 + epoch + step))(module(x), y).backward()
                adam.step()
            scheduler.step()
        first, second = (module.state_dict() for module in modules)
        mean = {name: SHARES[0] * first[name] + SHARES[1] * second[name] for name in first}
        for module in modules:
            module.load_state_dict(mean)
    assert_same(train_in_order(mine.Classifier).model, modules[0])


def test_labels_keep_the_type_that_the_step_needs() -> None:
    x, y = CLIENTS[0]
    data = x, (y == 0).astype(np.float32)
    assert_same(train_in_order(mine.Binary, [data], test=data).model, fit(mine.Binary(), data, epochs=3))


def test_labels_keep_their_shape_and_their_sign() -> None:
    x = CLIENTS[0][0]
    for labels in (3 * x[:, :1] + 1, np.sign(x[:, :1])):
        run = train_in_order(mine.Regressor, [(x, labels)], test=(x, labels))
        assert_same(run.model, fit(mine.Regressor(), (x, labels), epochs=3))
        assert len(run.predict(x)) == len(x)


@pytest.mark.parametrize(
    "options",
    [{"algorithm": name} for name in ("fedprox", "scaffold", "ditto")]
    + [{"optimizer": "adam"}, {"lr": 0.2}, {"lr": [0.2, 0.1, 0.01]}],
    ids=str,
)
def test_an_option_acts_on_the_steps_as_on_a_plain_module(
    options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    assert_same(
        train_in_order(mine.Usual, **options).model, train_in_order(mine.Usual().net, **options).model
    )
    assert "training_step" not in caplog.text


@pytest.mark.parametrize(
    "options",
    [
        {"precision": "bf16", "accumulate": 3, "local_steps": 2},
        {"precision": "fp16", "accumulate": 3, "max_grad_norm": 0.3, "algorithm": "fedprox"},
        {"accumulate": 3, "max_grad_norm": 0.3, "algorithm": "scaffold"},
    ],
    ids=str,
)
def test_step_options_act_as_on_a_plain_module_also_after_a_resume(options: dict[str, Any]) -> None:
    train_in_order(mine.Usual, rounds=1, checkpoint="state", **options)
    run = train_in_order(mine.Usual, checkpoint="state", resume=True, **options)
    assert_same(run.model, train_in_order(mine.Usual().net, **options).model, 1e-7)


def test_accumulation_does_not_divide_the_reported_loss() -> None:
    module = mine.Usual()
    x, y = points(8)
    losses = [
        LightningModel(module=module, shape=[4], outputs=3, accumulate=size).train([(x, y)])["loss"]
        for size in (1, 4)
    ]
    assert losses[1] == pytest.approx(losses[0])


def test_accumulation_counts_as_an_option_that_an_algorithms_own_steps_would_ignore() -> None:
    model = LightningModel(module=mine.Usual(), shape=[4], outputs=3, accumulate=4)
    assert model.loop_options == ["accumulate"]


def test_accumulation_is_refused_with_manual_optimisation() -> None:
    with pytest.raises(ValueError, match="'accumulate' has no effect with manual"):
        train_in_order(mine.TwoOptimizers, accumulate=2)


class ReadsRound(mine.Classifier):
    def configure_optimizers(self) -> Any:
        return torch.optim.SGD(self.parameters(), lr=0.5 / (1 + federated.client().round))


class ReadsRoundAndValidates(ReadsRound):
    def validation_step(self, batch: Any, _: int) -> None:
        self.log("val_loss", torch.nn.functional.cross_entropy(self(batch[0]), batch[1]))


@pytest.mark.parametrize("cls", [ReadsRound, ReadsRoundAndValidates])
def test_clients_test_a_module_whose_optimiser_reads_the_round(cls: Any) -> None:
    run = federated.train(cls, points(120, 0), clients=2, rounds=2, quiet=True)
    assert run.result["clients.test_accuracy"] == pytest.approx(run.result["test_accuracy"])


class GrowingLog(torch.utils.data.IterableDataset):
    rows = 40

    def __iter__(self) -> Any:
        return zip(*points(self.rows), strict=True)


def test_an_epoch_has_all_batches_of_a_stream_that_has_grown() -> None:
    options: dict[str, Any] = {"test": 0, "validation": 0, "batch_size": 8, "shuffle": False}
    log = GrowingLog()
    data = read([log], in_steps=False, **options)
    log.rows = 80
    run = federated.train(mine.Classifier, data, rounds=1, quiet=True)
    whole = federated.train(mine.Classifier, [points(80)], rounds=1, quiet=True, **options)
    assert_same(run.model, whole.model)


def test_a_rate_replaces_the_schedulers() -> None:
    without_scheduler = train_in_order(mine.Classifier, optimizer="adam", lr=0.01)
    assert_same(train_in_order(mine.Classifier, lr=0.01).model, without_scheduler.model, 0)


@pytest.mark.parametrize("options", [{"algorithm": "fednova"}, {"loss": "cross-entropy"}], ids=str)
def test_a_plain_training_has_a_warning(options: dict[str, Any], caplog: pytest.LogCaptureFixture) -> None:
    module = mine.Classifier()
    assert_same(train_in_order(module, **options).model, train_in_order(module.net, **options).model)
    assert "without its training_step" in caplog.text


def test_noise_for_records_runs_with_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    module = mine.Usual()
    module.net = torch.nn.Linear(4, 3)
    assert train_in_order(module, of="records", epsilon=8, shuffle=None, rounds=1).result["epsilon"] <= 8
    assert "because of 'of: records'" in caplog.text


def test_a_metric_of_steps_is_the_mean_over_the_samples() -> None:
    x, y = points(12)
    model = LightningModel(module=mine.Classifier, shape=[4], outputs=3)
    assert model.train([(x[:9], y[:9]), (x[9:], y[9:])])["input"] == pytest.approx(x.mean(), abs=1e-6)


class Points(lightning.LightningDataModule):
    def setup(self, stage: str) -> None:
        self.parts = [points(32, 1), points(20, 3), points(20, 4)]

    def train_dataloader(self) -> Any:
        return loader(self.parts[0])

    def val_dataloader(self) -> Any:
        return loader(self.parts[1])

    def test_dataloader(self) -> Any:
        return [loader(self.parts[2])]

    def predict_dataloader(self) -> Any:
        return loader(points(5))


def test_a_data_module_gives_the_parts_and_the_steps_give_the_metrics() -> None:
    run = federated.train(mine.Validating, Points(), clients=1, rounds=1, shuffle=False)
    assert_same(run.model, fit(mine.Classifier(), points(32, 1), epochs=1))
    x, y = map(torch.as_tensor, points(20, 3))
    assert run.metrics[0]["val_loss"] == pytest.approx(torch.nn.MultiMarginLoss()(run.model(x), y).item())
    x, y = points(20, 4)
    assert run.result["test_input"] == pytest.approx(x.mean(), abs=1e-6)
    assert run.result["test_accuracy"] == np.mean(run.predict(x) == y)
    assert run.predict(Points()) == run.predict(points(5)[0])
    assert federated.train(mine.Classifier, [Points(), Points()], rounds=1).data.size("train") == 64


def test_an_autoencoder_has_its_own_loss_and_no_accuracy() -> None:
    x, y = points(20)
    run = train_in_order(mine.Autoencoder, validation=points(20, 5), test=(x, y))
    assert run.result["test_loss"] == pytest.approx(np.mean((np.array(run.predict(x)) - x) ** 2))
    assert "test_accuracy" not in run.result


def test_a_stored_model_predicts_is_tested_and_trains_further() -> None:
    x, y = points(50, 7)
    run = train_in_order(mine.Classifier)
    predicted = run.model(torch.as_tensor(x)).argmax(dim=1).tolist()
    assert federated.load(run.folder, model=mine.Classifier).predict(x) == predicted
    assert federated.evaluate(run, (x, y)).result["test_accuracy"] == pytest.approx(np.mean(predicted == y))
    further = train_in_order(mine.Classifier, CLIENTS[:1], start_from=run)
    assert_same(further.model, fit(run.model.train(), CLIENTS[0], epochs=3))


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(("options", "tolerance"), EQUIVALENT, ids=str)
def test_an_option_keeps_the_weights(options: dict[str, Any], tolerance: float) -> None:
    data = [points(32, 1), points(32, 2)]
    module = mine.Classifier()
    assert_same(train_in_order(module, data, **options).model, train_in_order(module, data).model, tolerance)


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("options", LEARNING, ids=str)
def test_the_model_learns(options: dict[str, Any]) -> None:
    assert accuracy_with(mine.Classifier, options) > 0.6


def test_with_noise_batch_normalisation_is_fixed_as_in_a_plain_module() -> None:
    model = LightningModel(module=mine.Usual, shape=[4], outputs=3)
    plain = ModuleModel(module=mine.Usual, shape=[4], outputs=3)
    for each in (model, plain):
        with each.fixed_statistics():
            each.train([points(8)])
    assert not model.get_params()["net.1.running_mean"].any()
    assert_same(model.module, plain.module)


@pytest.mark.parametrize(("lr", "warns"), [(0.1, False), (0.6, True)])
def test_a_rate_that_suits_only_sgd_has_a_warning(
    lr: float, warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    LightningModel(module=mine.Classifier, shape=[4], outputs=3, lr=lr).try_steps(points(8))
    assert ("own Adam from 0.05" in caplog.text) == warns


def test_a_rate_keeps_the_ratios_of_the_layers() -> None:
    run = train_in_order(mine.SlowBody, CLIENTS[:1], lr=0.3)
    assert_same(run.model, fit(mine.SlowBody(0.3), CLIENTS[0], epochs=3))


def test_a_cycle_that_ends_before_the_run_has_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    model = LightningModel(module=mine.OneCycle, shape=[4], outputs=3, max_epochs=1)
    for has_ended in (False, True):
        model.train([points(8)] * 4)
        assert ("OneCycleLR ended" in caplog.text) == has_ended


def test_the_class_of_a_data_module_is_refused() -> None:
    with pytest.raises(ValueError, match=r"such as Points\(\)"):
        federated.train(mine.Classifier, Points, clients=2)


def test_a_hook_that_needs_a_validation_is_refused_with_its_line() -> None:
    class Reading(mine.Validating):
        def on_train_epoch_end(self) -> None:
            self.f1 = self.trainer.callback_metrics["val/f1"]

    with pytest.raises(ValueError, match=r"clients do not validate.*lightning_checks\.py:\d+"):
        train_in_order(Reading)


def test_an_unused_predict_step_has_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    class Predicting(mine.Usual):
        def predict_step(self, batch: Any) -> Any:
            return self(batch[0]).topk(2)

    train_in_order(Predicting, CLIENTS[:1], rounds=1)
    assert "for its predict_step" in caplog.text


class WithLoss(lightning.LightningModule):
    """One layer, whose steps bypass `forward`."""

    def __init__(self, outputs: int, loss: Any) -> None:
        super().__init__()
        self.net = torch.nn.Linear(4, outputs)
        self.loss = loss
        for weight in self.parameters():
            torch.nn.init.zeros_(weight)

    def forward(self, x: Any) -> Any:
        return self.net(x).squeeze(1)

    def training_step(self, batch: Any, _: int) -> Any:
        return self.loss(self.net(batch[0]).squeeze(1), batch[1])

    def validation_step(self, batch: Any, _: int) -> None:
        self.log("val_error", (self(batch[0]) - batch[1]).abs().mean())

    def configure_optimizers(self) -> Any:
        return torch.optim.SGD(self.parameters(), 0.05)


def test_with_another_optimiser_a_module_learns_a_standardised_target() -> None:
    x = CLIENTS[0][0]
    y = 500 + 100 * x[:, 0]
    module = WithLoss(1, torch.nn.MSELoss())
    options = {"test": (x, y), "optimizer": "sgd", "checkpoint": "state"}
    first = train_in_order(module, [(x, y)], rounds=1, **options)
    started = train_in_order(module, [(x, y)], rounds=1, start_from=first)
    run = train_in_order(module, [(x, y)], rounds=2, resume=True, **options)
    alone = fit(WithLoss(1, torch.nn.MSELoss()), (x, (y - y.mean()) / y.std()), 2)
    right = alone(torch.tensor(x)).detach().numpy() * y.std() + y.mean()
    for predictor in (run, started, federated.load(run.folder, module)):
        assert isinstance(predictor.model, WithLoss)
        np.testing.assert_allclose(predictor.model(torch.tensor(x)).detach(), right, rtol=1e-4)
        np.testing.assert_allclose(predictor.predict(x), right, rtol=1e-4)
    assert run.result["clients.test_loss"] == pytest.approx(np.mean((right - y) ** 2), rel=1e-3)
    assert run.result["clients.test_error"] == pytest.approx(np.mean(abs(right - y)), rel=1e-3)


def test_a_returned_module_goes_on_with_its_standardised_target() -> None:
    x = CLIENTS[0][0]
    data = [(x, 500 + 100 * x[:, 0])]
    module = WithLoss(1, torch.nn.L1Loss())  # its steps do not grow with the unit of the target
    first, right = (train_in_order(module, data, rounds=rounds, optimizer="sgd") for rounds in (1, 2))
    continued = train_in_order(first.model, data, rounds=1, optimizer="sgd")
    for predictor in (continued, federated.load(continued.folder, first.model)):
        np.testing.assert_allclose(predictor.predict(x), right.predict(x), rtol=1e-4)


@pytest.mark.parametrize(("loss", "optimizer"), [(torch.nn.PoissonNLLLoss, "sgd"), (torch.nn.MSELoss, None)])
def test_a_module_that_needs_real_numbers_gets_no_standardised_target(loss: Any, optimizer: Any) -> None:
    x = CLIENTS[0][0]
    data = x, 5 + x[:, 0]
    run = train_in_order(WithLoss(1, loss()), [data], rounds=1, optimizer=optimizer)
    assert_same(run.model, fit(WithLoss(1, loss()), data, 1))


def test_a_run_that_began_without_a_standardised_target_continues_so() -> None:
    x = CLIENTS[0][0]
    data = x, 5 + x[:, 0]
    module = WithLoss(1, torch.nn.MSELoss())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            "roleml.library.frameworks.lightning.framework.choose_output_scale", lambda *_, **__: None
        )
        train_in_order(module, [data], rounds=1, optimizer="sgd", checkpoint="state")
    run = train_in_order(module, [data], rounds=2, optimizer="sgd", checkpoint="state", resume=True)
    assert_same(run.model, fit(module, data, 2))


def test_one_hot_labels_with_a_cross_entropy_are_scored_as_classes() -> None:
    x, y = points(50)
    data = x, np.eye(3)[y]
    module = WithLoss(3, torch.nn.CrossEntropyLoss())
    run = train_in_order(module, [data], test=data, rounds=1)
    predicted = run.model(torch.tensor(x)).argmax(dim=1).tolist()
    assert run.predict(x) == federated.load(run.folder, module).predict(x) == predicted
    assert run.result["clients.test_f1"] == pytest.approx(f1_score(y, predicted, average="macro"))
    assert run.result["clients.test_accuracy"] == pytest.approx(np.mean(y == predicted))


def read_prices(path: str) -> Any:
    x = CLIENTS[0][0]
    return x, 500 + 100 * x[:, 0]


def test_the_scale_of_a_standardised_target_does_not_leave_a_site() -> None:
    Path("north").touch()
    options = {"model": WithLoss(1, torch.nn.MSELoss()), "reader": read_prices, "optimizer": "sgd"}
    section = experiment_of(data="north", **options).short["federated"]
    public = FormatDescriber({**section, "source": "north"}).public_format([])
    assert "scale" not in public.module_arguments
    assert public.schema["target_mean"] == [0]


class CountedBatches:
    reads_on_demand = True

    def __init__(self, batches: list[Any]) -> None:
        self.batches = batches
        self.passes = 0

    def __len__(self) -> int:
        return len(self.batches)

    def __iter__(self) -> Any:
        self.passes += 1
        yield from self.batches


class OnlyLoss(mine.Usual):
    def validation_step(self, batch: Any, index: int) -> None:
        self.log("val_loss", self.training_step(batch, index))


@pytest.mark.parametrize("module", [mine.Usual, OnlyLoss])
def test_batches_from_disk_are_read_once_for_the_same_scores(module: Any) -> None:
    model = LightningModel(module=module, shape=[4], outputs=3)
    batches = list(loader(CLIENTS[0]))
    from_disk = CountedBatches(batches)
    measuring = Measuring(["f1"])
    assert measuring.here(model, from_disk, "test") == measuring.here(model, batches, "test")
    assert from_disk.passes == 1


class WithHelper(mine.OneCycle):
    """Its validation reaches the optimiser and the scheduler only through another method."""

    def configure_optimizers(self) -> Any:
        optimizers, schedulers = super().configure_optimizers()
        self.cycle = schedulers[0]["scheduler"]
        return optimizers, schedulers

    def adapt(self) -> float:
        optimizer = self.trainer.optimizers[0]
        assert self.optimizers().optimizer is optimizer
        assert self.lr_schedulers() is self.cycle
        self.net[2].bias.grad = torch.ones(3)
        optimizer.step()
        optimizer.zero_grad()
        self.cycle.step()
        return float(optimizer.param_groups[0]["max_lr"])

    def validation_step(self, batch: Any, _: int) -> None:
        self.log_dict({"val_loss": 1.0, "val_rate": self.adapt()})


def test_a_helper_of_the_validation_gets_optimisers_and_leaves_the_training_alone() -> None:
    model = LightningModel(module=WithHelper, shape=[4], outputs=3, max_epochs=2)
    for _ in range(2):
        assert model.test(list(loader(CLIENTS[0])))["rate"] == pytest.approx(0.1)
        model.train(list(loader(CLIENTS[0])))
    torch.testing.assert_close(model.module.state_dict(), fit(mine.OneCycle(), CLIENTS[0], 2).state_dict())


class OfWindows(lightning.LightningModule):
    def __init__(self, shape: tuple[int, ...]) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.linear = torch.nn.Linear(2 * WINDOW, int(np.prod(shape)))
        self.shape = shape

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return self.linear(x.flatten(1)).unflatten(1, self.shape)

    def training_step(self, batch: Any, _: int) -> torch.Tensor:
        x, y = batch
        return torch.nn.functional.mse_loss(self(x), y)

    def configure_optimizers(self) -> Any:
        return torch.optim.SGD(self.parameters(), 0.25)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(("options", "shape"), SERIES_TASKS)
def test_a_module_learns_from_the_windows_of_a_table(options: dict[str, Any], shape: tuple[int, ...]) -> None:
    check_windows(OfWindows, options, shape)


class Broadcasting(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(4, 1)

    def forward(self, x):
        return self.layer(x)

    def training_step(self, batch, _):
        x, y = batch
        return (self(x) - y).square().mean()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.1)


def test_a_training_step_that_broadcasts_the_labels_stops():
    x = np.random.default_rng(0).normal(size=(80, 4)).astype("float32")
    with pytest.raises(ConfigError, match=r"training_step combines the shapes \(n, 1\) and \(n,\)"):
        federated.train(Broadcasting(), (x, x[:, 0]), clients=2, rounds=1, quiet=True)
