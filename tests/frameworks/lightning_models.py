"""A user's Lightning modules."""

from __future__ import annotations

from typing import Any

import lightning
import torch
from torch import nn
from torch.nn import functional


class Classifier(lightning.LightningModule):
    """It has batch normalisation, Adam, a scheduler, and a loss that reads the trainer's counters."""

    def __init__(self) -> None:
        super().__init__()
        self.net = nn.Sequential(nn.Linear(4, 8, bias=False), nn.BatchNorm1d(8), nn.Linear(8, 3))
        generator = torch.Generator().manual_seed(0)
        for weight in self.parameters():
            nn.init.normal_(weight, std=0.5, generator=generator)

    def forward(self, x: Any) -> Any:
        return self.net(x)

    def training_step(self, batch: Any, _: int) -> Any:
        smoothing = 1 / (2 + self.current_epoch + self.global_step)
        loss = functional.cross_entropy(self(batch[0]), batch[1], label_smoothing=smoothing)
        self.log_dict({"train_loss": loss, "train_input": batch[0].mean()})
        return loss

    def configure_optimizers(self) -> Any:
        adam = torch.optim.Adam(self.parameters(), 0.05)
        return [adam], [torch.optim.lr_scheduler.MultiStepLR(adam, [2, 4], 0.5)]


class OneCycle(Classifier):
    def configure_optimizers(self) -> Any:
        adam = torch.optim.Adam(self.parameters())
        cycle = torch.optim.lr_scheduler.OneCycleLR(adam, 0.1, self.trainer.estimated_stepping_batches)
        return [adam], [{"scheduler": cycle, "interval": "step"}]


class TwoOptimizers(Classifier):
    def __init__(self) -> None:
        super().__init__()
        self.automatic_optimization = False

    def training_step(self, batch: Any, index: int) -> None:
        for optimizer in self.optimizers():
            optimizer.zero_grad()
            self.manual_backward(super().training_step(batch, index))
            optimizer.step()

    def configure_optimizers(self) -> Any:
        return [torch.optim.Adam(part.parameters(), 0.02) for part in (self.net[:2], self.net[2])]


class WithHooks(Classifier):
    def setup(self, stage: str) -> None:
        self.net = Classifier().net
        self.net[1].eval().requires_grad_(False)

    def on_train_start(self) -> None:
        self.net[0].weight.data *= 2

    def on_train_end(self) -> None:
        self.net[2].bias.data += 1


class Validating(Classifier):
    def validation_step(self, batch: Any, _: int) -> None:
        self.log("val_loss", functional.multi_margin_loss(self(batch[0]), batch[1]))

    def test_step(self, batch: Any, index: int) -> None:
        self.log_dict({"test_loss": self(batch[0]).square().mean(), "test/input": batch[0].mean()})

    def configure_optimizers(self) -> Any:
        adam = torch.optim.Adam(self.parameters(), 0.05)
        plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(adam)
        return {"optimizer": adam, "lr_scheduler": plateau, "monitor": "val_loss"}

    def configure_callbacks(self) -> Any:
        return lightning.pytorch.callbacks.EarlyStopping("val_loss")


class Usual(Classifier):
    """It trains as RoleML trains a plain module."""

    def training_step(self, batch: Any, _: int) -> Any:
        return functional.cross_entropy(self(batch[0]), batch[1])

    def configure_optimizers(self) -> Any:
        return torch.optim.SGD(self.parameters(), 0.05)


class WithoutForward(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        self.net = nn.Linear(4, 4)

    def training_step(self, batch: Any, _: int) -> Any:
        return functional.mse_loss(self.net(batch[0]), batch[0])

    def configure_optimizers(self) -> Any:
        return torch.optim.Adam(self.parameters(), 0.05)


class Autoencoder(WithoutForward):
    def forward(self, x: Any) -> Any:
        return self.net(x)


class Binary(Classifier):
    def forward(self, x: Any) -> Any:
        return self.net(x)[:, 0]

    def training_step(self, batch: Any, _: int) -> Any:
        return functional.binary_cross_entropy_with_logits(self(batch[0]), batch[1])


class Regressor(Classifier):
    def forward(self, x: Any) -> Any:
        return self.net(x)[:, :1]

    def training_step(self, batch: Any, _: int) -> Any:
        return (self(batch[0]) - batch[1].reshape(-1, 1)).square().mean()


class SlowBody(Usual):
    def __init__(self, rate: float = 0.1) -> None:
        super().__init__()
        self.rate = rate

    def configure_optimizers(self) -> Any:
        body = {"params": self.net[:2].parameters(), "lr": self.rate / 100}
        return torch.optim.SGD([body, {"params": self.net[2].parameters()}], self.rate)


class OwnWarmUp(Classifier):
    def configure_optimizers(self) -> Any:
        adam = torch.optim.Adam(self.parameters(), 0.05)
        self.warm_up = torch.optim.lr_scheduler.LambdaLR(adam, lambda step: min(1, step / 15))
        return adam

    def optimizer_step(self, *arguments: Any, **options: Any) -> None:
        super().optimizer_step(*arguments, **options)
        self.warm_up.step()


class AddsGroup(Classifier):
    def __init__(self) -> None:
        super().__init__()
        self.net[0].requires_grad_(False)

    def configure_optimizers(self) -> Any:
        return torch.optim.Adam([weight for weight in self.parameters() if weight.requires_grad], 0.05)

    def on_train_epoch_start(self) -> None:
        if self.current_epoch == 2:
            self.net[0].requires_grad_(True)
            self.trainer.optimizers[0].add_param_group({"params": self.net[0].parameters(), "lr": 0.01})


class FineTuning(Classifier):
    configure_optimizers = AddsGroup.configure_optimizers

    @property
    def backbone(self) -> Any:
        return self.net[0]

    def configure_callbacks(self) -> Any:
        return lightning.pytorch.callbacks.BackboneFinetuning(2)


class MovingAverage(Classifier):
    def configure_callbacks(self) -> Any:
        return lightning.pytorch.callbacks.WeightAveraging(avg_fn=torch.optim.swa_utils.get_ema_avg_fn(0.9))


class StochasticAverage(Classifier):
    def configure_callbacks(self) -> Any:
        return lightning.pytorch.callbacks.StochasticWeightAveraging(0.01, 0.5, annealing_epochs=3)


class CountingCallback(Classifier):
    class Shrinking(lightning.Callback):
        def on_train_start(self, trainer: Any, module: Any) -> None:
            self.epochs = 0

        def on_train_epoch_end(self, trainer: Any, module: Any) -> None:
            self.epochs += 1

        def on_train_end(self, trainer: Any, module: Any) -> None:
            module.net[2].weight.data /= self.epochs

    def configure_callbacks(self) -> Any:
        return self.Shrinking()


class PreparesValidation(WithHooks):
    def on_fit_start(self) -> None:
        self.class_weights = torch.ones(3, device=self.device)

    def validation_step(self, batch: Any, _: int) -> None:
        self.log("val_loss", functional.cross_entropy(self(batch[0]), batch[1], self.class_weights))


class PlateauOfScore(Validating):
    def validation_step(self, batch: Any, _: int) -> None:
        self.log("val_score", self(batch[0]).mean())

    def configure_optimizers(self) -> Any:
        return {**super().configure_optimizers(), "monitor": "val_score"}


class StepsAfterValidation(Validating):
    def on_validation_epoch_end(self) -> None:
        self.lr_schedulers().step(self.trainer.callback_metrics["val_loss"])


class CarriesOver(TwoOptimizers):
    """It needs its optimisers' wrappers, the count of batches, a metric and gradients of the last epoch."""

    def on_train_start(self) -> None:
        self.wrappers = self.optimizers()

    def on_train_epoch_start(self) -> None:
        self.factor = float(self.trainer.callback_metrics.get("train_loss", 1))

    def training_step(self, batch: Any, index: int) -> None:
        self.manual_backward(self.factor * Classifier.training_step(self, batch, index))
        if self.trainer.fit_loop.total_batch_idx % 3 == 2:
            for optimizer in self.wrappers:
                optimizer.step()
                optimizer.zero_grad()


class Pruning(Usual):
    def configure_callbacks(self) -> Any:
        return lightning.pytorch.callbacks.ModelPruning("l1_unstructured", amount=0.1)


class Stopping(Usual):
    def on_train_epoch_end(self) -> None:
        self.trainer.should_stop = self.current_epoch == 1
