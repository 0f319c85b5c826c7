"""A model of Keras 3, which Keras's own `fit` and `evaluate` train and test.

Keras is imported within the functions, since its import fails until the user has chosen a backend.
"""

from __future__ import annotations

import itertools
import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cached_property, partial
from typing import Any, Literal

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.advisories import advisory
from roleml.core.role.helpers import check_cancelled
from roleml.library.frameworks.absorbed_scale import inverse_scale, note_absorbed_scale
from roleml.library.frameworks.keras.copies import (
    assign,
    compile_settings_of,
    copy_model,
    global_policy,
    renumber_metrics,
    values_of,
)
from roleml.library.frameworks.keras.devices import choose_keras_device, using_keras_device
from roleml.library.frameworks.keras.outputs import (
    absorb_scale,
    absorbed_scale,
    ends_with_linear_layer,
    is_output_layer,
    last_activation,
    split_scale,
    with_real_outputs,
)
from roleml.library.models.arrays import are_distributions, as_array, as_metrics, leaves
from roleml.library.models.bases import Kind
from roleml.library.models.elements import is_instance_by_name
from roleml.library.models.observed import MetricSums, Observe, ObservedBatch, is_read_on_demand
from roleml.library.models.optimizers import warn_of_high_rate
from roleml.library.models.recognition import is_keras_model
from roleml.library.models.turns import fit_turn
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects
from roleml.shared.referents import contents_of

#: the learning rate of the optimiser "sgd", as for a torch module
_SGD_LR = 0.05


class KerasModel:
    """A model that uses the loss, the optimiser and the metrics that Keras's `compile` has set.

    Layer names differ between instances, so weights are named by position: "2.0" is the first weight of the
    third layer that has weights.
    """

    has_scores = True

    def __init__(
        self,
        module: Any,
        shape: Sequence[int],
        arguments: Mapping[str, Any] | None = None,
        dtype: str = "float32",
        task: str = "classification",
        outputs: int = 1,
        loss: Any = None,
        optimizer: Any = None,
        optimizer_args: Mapping[str, Any] | None = None,
        lr: float | None = None,
        fit: Any = None,
        evaluate: Any = None,
        device: str | None = None,
        copies: bool = False,
        scale: Sequence[Sequence[float]] | None = None,
        one_class: bool | None = None,
        metric_names: Sequence[str] = (),
        adapted: bool = False,
        absorbed: bool = False,
        ema_epoch: int | None = None,
        policy: str | None = None,
    ) -> None:
        """Build or copy the user's model. If it is not compiled, it gets SGD and the loss of the task.

        Args:
            module: a Keras model, which is copied, or a class or function that is called with `arguments`.
            shape: the shape of one sample.
            dtype: the type of the samples.
            task: `classification`, `regression` or `multilabel`.
            outputs: the number of classes, or of numbers to predict.
            loss: replaces the compiled loss: a name of RoleML or Keras, or a loss of Keras.
            optimizer: replaces the compiled optimiser: a name, or a class that gets `optimizer_args`.
            lr: replaces the optimiser's learning rate or schedule.
            fit: a function that gets the model and the batches, and trains for one epoch.
            evaluate: a function that gets the model and the batches, and tests; see `as_metrics`.
            device: such as `cpu` or `cuda:1`. By default, Keras chooses.
            copies: copy the model that the function returns, since its calls share layers.
            scale: the means and deviations of the numbers to predict. The model learns standardised ones.
            one_class: True if each vector of labels stands for one class. By default, the loss tells.
            metric_names: the user's names of metrics that look as if Keras had numbered them.
            adapted: let the layers `Normalization` read their weights again. A copy on JAX ignores them.
            absorbed: the last layer has absorbed the `scale`, as in a result of `unwrapped`.
            ema_epoch: the epoch after which an optimiser with `use_ema` replaces the weights by their
                average. By default, it does so after each epoch.
            policy: the global dtype policy under which the model is built, such as `mixed_bfloat16`.

        Raises:
            TypeError, ValueError: the model does not fit the data or these options.
        """
        self._task = task
        self._scale = scale
        self._one_class = one_class
        self._fit = as_definition(fit)
        self._evaluate = as_definition(evaluate)
        self._lock = threading.RLock()
        #: True once Keras's own evaluation has given an accuracy
        self._reports_accuracy = False
        self._has_built_metrics = False
        self._ema_epoch = ema_epoch
        self._epochs_done = 0
        self._policy = policy
        definition = as_definition(module)  # its file may choose the backend
        self._device = choose_keras_device(device)
        with self._in_use(), global_policy(policy):
            self.network = _build_or_copy(definition, arguments or {}, copies=copies)
            self._moves_channels = _needs_channels_last(self.network, shape)
            blank = np.zeros((2, *shape), dtype)
            probe = self._try_forward(blank, outputs)
            self._width = probe.shape[-1] if probe.ndim > 1 else 1
            if adapted:
                for layer in layers_of(self.network, "Normalization"):
                    layer.finalize_state()
            activation = last_activation(self.network)
            self.ends_with_softmax = activation == "softmax" or (
                activation != "sigmoid" and are_distributions(probe)
            )
            self._ends_with_probabilities = self.ends_with_softmax or activation == "sigmoid"
            self._compile(loss, optimizer, optimizer_args or {}, lr)
            if not self.network.optimizer.built:
                self.network.optimizer.build(self.network.trainable_variables)
            #: the model with its outputs in the targets' unit
            self._predicting = self.network
            self._blank = self._inputs(blank)
            if scale is not None:
                with rng_state.preserved():
                    self._predicting = with_real_outputs(self.network, self._blank, scale)
                if absorbed and self._output_layer is not None:
                    absorb_scale(self._output_layer, inverse_scale(scale))
            if not copies and not is_keras_model(definition):  # a copy has the names of its original
                renumber_metrics(self._predicting, metric_names)
        self._weights = _weights_by_position(self.network)

    def device_name(self) -> str:
        """Return the backend's name of the device on which the model computes."""
        return self._device

    @contextmanager
    def _in_use(self) -> Iterator[None]:
        """Choose the device, and keep other threads out: on JAX, variables are empty during a computation."""
        with using_keras_device(self._device), self._lock:
            yield

    def _try_forward(self, x: Any, classes: int) -> Any:
        """Return the outputs for a batch, which also creates the weights. Raise ValueError for a misfit."""
        try:
            outputs = self.network(self._inputs(x))
        except (TypeError, ValueError, RuntimeError) as error:
            reason = _image_shape_advice(self.network, x.shape[1:]) or error
            raise ValueError(f"the model cannot read samples of the shape {x.shape[1:]}: {reason}") from error
        if not hasattr(outputs, "shape"):
            raise option_error("model", "has several outputs; return one, or train it in a 'script'")
        # JAX would ignore the labels for which there is no output
        if self._task == "classification" and max(outputs.shape[-1], 2) < classes:
            raise option_error(
                "model",
                f"has {outputs.shape[-1]} outputs, and the data have {classes} classes; change its last "
                "layer, or the option 'task'",
            )
        return as_array(outputs)

    def _compile(
        self, loss: Any, optimizer: Any, optimizer_args: Mapping[str, Any], lr: float | None
    ) -> None:
        """Compile the model again if options replace its own settings, or if it lacks them."""
        import keras

        network = self.network
        changes = {}
        if loss is not None or not network.compiled:
            changes["loss"] = self._build_loss(loss)
        if optimizer is not None or getattr(network, "optimizer", None) is None:
            if self.scales_target and optimizer in (None, "sgd"):  # on torch, it would get Keras's low rate
                optimizer = keras.optimizers.SGD
            changes["optimizer"] = _build_optimizer(optimizer or "sgd", optimizer_args, lr)
        elif lr is not None:
            own = getattr(network.optimizer, "inner_optimizer", network.optimizer)
            warn_of_high_rate(lr, own, float(as_array(keras.ops.convert_to_tensor(own.learning_rate))))
            changes["optimizer"] = type(own).from_config({**own.get_config(), "learning_rate": float(lr)})
        if changes:
            network.compile(**compile_settings_of(network, without=changes), **changes)

    def _build_loss(self, loss: Any) -> Any:
        """Return the Keras loss for the option `loss`. None gives the loss of the task."""
        import keras

        from_logits = not self._ends_with_probabilities
        if loss is None and self._task == "regression":
            loss = "mse"
        elif loss is None and (self._task == "multilabel" or self._width == 1):
            loss = "binary"
        if loss == "binary":
            return keras.losses.BinaryCrossentropy(from_logits=from_logits)
        if loss in (None, "cross-entropy", "nll"):
            if self._task == "classification":
                return keras.losses.SparseCategoricalCrossentropy(from_logits=from_logits)
            return keras.losses.CategoricalCrossentropy(from_logits=from_logits)
        if type(loss) is str and "." not in loss:
            return keras.losses.get(loss)
        loss = as_definition(loss)
        if not callable(loss):
            raise option_error("loss", "is not a Keras loss; pass a name, or set it in 'compile'", TypeError)
        if isinstance(loss, type):
            return loss()
        return loss

    @property
    def _loss(self) -> Any:
        """The compiled loss of the model's only output: a name, a function, an object or None."""
        return next(leaves(self.network.loss), None)

    @property
    def _loss_name(self) -> str:
        """The name of the loss in lower case and without underscores, such as "binarycrossentropy"."""
        name = self._loss
        if not isinstance(name, str):
            name = getattr(name, "__name__", type(name).__name__)
        return str(name).lower().replace("_", "")

    @property
    def predicts_one_class(self) -> bool:
        """True if each label is a vector that stands for one class (one-hot or soft), not for several."""
        if self._one_class is not None:
            return self._one_class
        return self._task != "classification" and self._loss_name.startswith("categorical")

    @property
    def scales_target(self) -> bool:
        """True if the model learns standardised regression targets, and its outputs are scaled back."""
        return self._scale is not None

    def takes_standardised_targets(self, batch: Any) -> bool:
        """Tell whether the outputs have no limit, and the loss depends only on their errors.

        `batch` has standardised targets.
        """
        import keras

        x, y = batch
        with self._in_use():
            outputs = self._outputs(x)
            if self._loss is None or outputs.ndim > 2 or outputs.size != y.size:
                return False
            loss = keras.losses.get(self._loss)
            pair = np.stack([y.reshape(outputs.shape), np.tanh(outputs)]).astype(np.float32)
            losses = [as_array(loss(*map(keras.ops.convert_to_tensor, pair + shift))) for shift in (0, 5)]
            is_same = np.allclose(losses[0], losses[1], rtol=1e-3, atol=1e-5)
            return is_same and ends_with_linear_layer(self.network, self._inputs(x))

    @property
    def one_hot_axis(self) -> int | None:
        """-1 if the labels are one-hot or soft, since Keras has the classes last, and else None."""
        return -1 if self.predicts_one_class else None

    def describe_training(self) -> str:
        """Return a phrase for a run's summary, with the backend, the optimiser and the loss."""
        import keras

        optimizer = self.network.optimizer
        loss = getattr(self._loss, "name", None) or getattr(self._loss, "__name__", self._loss)
        return f"Keras on {keras.backend.backend()}, {type(optimizer).__name__}, {loss or 'its own loss'}"

    def get_params(self) -> dict[str, Any]:
        """Return copies of all weights, with the statistics of batch normalisation, as NumPy arrays."""
        with self._in_use():
            return dict(zip(self._weights, values_of(self._weights.values()), strict=True))

    def set_params(self, params: Mapping[str, Any]) -> None:
        """Replace all weights. The optimiser keeps its state."""
        with self._in_use():
            assign(list(self._weights.values()), [params[name] for name in self._weights])

    def param_kinds(self) -> dict[str, Kind]:
        """Map each name in `get_params()` to "trained", "statistics" or "other"."""
        kinds: dict[str, Kind] = dict.fromkeys(self._weights, "other")
        for name, weight in self._weights.items():
            if weight.trainable:
                kinds[name] = "trained"
            elif weight.name.startswith("moving_"):
                kinds[name] = "statistics"
        return kinds

    def state_dict(self) -> dict[str, Any]:
        """Return a checkpoint: the weights, the random state of layers, and the optimiser's state."""
        with self._in_use():
            return {
                "variables": values_of(self.network.variables),
                "optimizer": values_of(self.network.optimizer.variables),
                "epochs": self._epochs_done,
            }

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the result of `state_dict`."""
        with self._in_use():
            assign(self.network.variables, state_dict["variables"])
            assign(self.network.optimizer.variables, state_dict["optimizer"])
            self._epochs_done = state_dict.get("epochs", 0)

    def _forget_optimizer_state(self) -> None:
        """Give the optimiser the variables of a new one, including its count of steps."""
        with self._in_use():
            optimizer = self.network.optimizer
            new = type(optimizer).from_config(optimizer.get_config())
            new.build(self.network.trainable_variables)
            assign(optimizer.variables, values_of(new.variables))

    @contextmanager
    def fixed_statistics(self) -> Iterator[None]:
        """Freeze the statistics of batch normalisation in the context. Its scale and shift still learn."""
        with ExitStack() as undo:
            for layer in layers_of(self.network, "BatchNormalization"):
                if layer.trainable:
                    trained = layer.trainable_weights
                    layer.trainable = False
                    undo.callback(setattr, layer, "trainable", True)
                    for weight in trained:
                        weight.trainable = True
            yield

    def train(self, data: Iterable[Any], lr: float | None = None, **_: Any) -> dict[str, float]:
        """Train for one epoch, and return the loss and the compiled metrics. `lr` applies to it only."""
        # `test` takes the two locks in this order, too
        with nullcontext() if self._fit is None else fit_turn(), self._in_use(), ExitStack() as undo:
            optimizer = self.network.optimizer
            if lr is not None:
                undo.callback(setattr, optimizer, "learning_rate", values_of([optimizer.learning_rate])[0])
                optimizer.learning_rate = lr
            if self._scale is not None:
                mean, deviation = np.array(self._scale, np.float32)
                data = ((x, (as_array(y) - mean) / deviation) for x, y in data)
            if self._fit is not None:
                return _scalar_metrics(self._fit(self.network, self._batches_for_user(data)))
            batches = self._batches_for_keras(data)
            if batches is None:
                return {}
            if self._ema_epoch not in (None, self._epochs_done + 1):
                # each `fit` ends with this method, which replaces the weights by their average
                vars(optimizer)["finalize_variable_values"] = lambda _: None
                undo.callback(vars(optimizer).pop, "finalize_variable_values")
            history = self.network.fit(batches, shuffle=False, verbose=0)
            self._epochs_done += 1
            return _scalar_metrics(history)

    @advisory("the settings of the Keras model")
    def training_warnings(self, *, may_miss_epochs: bool) -> Iterator[str]:
        """Yield a warning for each setting of the model that a run cannot honour."""
        if may_miss_epochs and self._ema_epoch is not None:
            yield (
                f"use_ema replaces the weights after a client's epoch {self._ema_epoch}, and clients of "
                "this run may not get that far; set 'ema_overwrite_frequency' to replace them earlier"
            )

    def count_step_batches(self) -> int:
        """Return the number of batches for one step of the optimiser."""
        optimizer = getattr(self.network.optimizer, "inner_optimizer", self.network.optimizer)
        return optimizer.gradient_accumulation_steps or 1

    @property
    def reads_round(self) -> bool:
        """True if the user's `fit` trains the model, and so may read `federated.client().round`."""
        return self._fit is not None

    def test(self, data: Iterable[Any]) -> dict[str, float]:
        """Return the loss, the compiled metrics and a classifier's `accuracy`, or `{}` without batches."""
        return self.observed_test(data, None)

    def observed_test(self, data: Iterable[Any], observe: Observe | None) -> dict[str, float]:
        """Work like `test`, and show each batch to `observe`: see `library.models.observed`."""
        if isinstance(data, Iterator):
            data = list(data)
        # on torch, Keras's loader draws a global random number, which another client's dropout would miss
        with rng_state.seeded("test"), self._in_use():
            if self._evaluate is not None:
                pairs = self._batches_for_user(data)
                with self._in_unit_of_targets() as network:
                    return as_metrics(self._evaluate(network, pairs), self._task) if pairs else {}
            return self._evaluate_with_keras(data, observe)

    def _evaluate_with_keras(self, data: Iterable[Any], observe: Observe | None) -> dict[str, float]:
        """Return the metrics of Keras's `evaluate`, and add a classifier's accuracy if they lack it."""
        has_classes = self._task == "classification" or self.predicts_one_class
        sums = MetricSums()

        def score_batch(batch: Any) -> None:
            observed = ObservedBatch(batch[1], partial(self.scores, batch[0]))
            if observe is not None:
                observe(observed)
            if has_classes:
                sums.add(MetricSums(accuracy=self._count_correct(observed)))

        callbacks = []
        may_lack_accuracy = has_classes and not self._reports_accuracy
        if is_read_on_demand(data) and (observe is not None or may_lack_accuracy):
            data, callback = _with_call_after_steps(data, score_batch)
            callbacks.append(callback)
        batches = self._batches_for_keras(data)
        if batches is None:
            return {}
        logs = self._predicting.evaluate(batches, verbose=0, return_dict=True, callbacks=callbacks)
        metrics = _scalar_metrics(logs)
        self._reports_accuracy = "accuracy" in metrics
        if has_classes and not self._reports_accuracy:
            for batch in () if callbacks else data:
                score_batch(batch)
            metrics["accuracy"] = sums.means().get("accuracy", 0.0)
        return metrics

    def _count_correct(self, batch: ObservedBatch) -> tuple[int, int]:
        """Return the number of labels whose class has the highest probability, and that of all labels."""
        labels = as_array(batch.labels)
        if self.predicts_one_class:
            labels = labels.argmax(axis=-1)
        labels = labels.ravel()
        correct = batch.scores().argmax(axis=self.one_hot_axis or 1).ravel() == labels
        is_class = (labels >= 0) & (labels < max(self._width, 2))  # others are ignored
        return int(correct.sum()), int(is_class.sum())

    def scores(self, x: Any) -> Any:
        """Return the probabilities of the classes, in the second dimension, or the predicted numbers."""
        outputs = self._outputs(x).astype(np.float64)
        activation = self.score_activation
        if activation == "identity":
            return outputs
        if outputs.ndim == 1:
            outputs = outputs[:, None]
        if activation == "clip":
            probabilities = outputs.clip(0, 1)
        elif activation == "softmax":
            probabilities = np.exp(outputs - np.logaddexp.reduce(outputs, axis=-1, keepdims=True))
        else:
            probabilities = np.exp(-np.logaddexp(0, -outputs))
        if self._task != "classification":
            return probabilities
        if self._width == 1:
            probabilities = np.concatenate([1 - probabilities, probabilities], axis=-1)
        return np.moveaxis(probabilities, -1, 1)

    @property
    def score_activation(self) -> Literal["identity", "clip", "softmax", "sigmoid"]:
        """The function that turns the model's outputs into `scores`. "clip" limits them to 0 and 1."""
        if self._task == "regression" and not self.predicts_one_class:
            return "identity"
        if self._gives_probabilities():
            return "clip"
        has_one_class = self._task == "classification" or self.predicts_one_class
        return "softmax" if has_one_class and self._width > 1 else "sigmoid"

    @property
    def is_on_torch(self) -> bool:
        """True if Keras uses the torch backend, on which the model is also a torch module."""
        return is_instance_by_name(self.network, "torch.nn", "Module")

    @contextmanager
    def using_network(self) -> Iterator[Any]:
        """Yield the Keras model whose outputs become the `scores`. Other threads wait meanwhile."""
        with self._in_use():
            yield self._predicting

    def _outputs(self, x: Any) -> Any:
        """Return the model's outputs for a batch in inference mode, as an array."""
        with self._in_use():
            if not self.is_on_torch:
                return self._predicting.predict_on_batch(self._inputs(x))
            import torch

            with torch.no_grad():  # Keras's own conversion of tensors makes NumPy 2 warn
                return as_array(self._predicting.predict_step((self._inputs(x),)))

    def _gives_probabilities(self) -> bool:
        """Tell from the last layer and the loss whether the outputs are probabilities, and not logits."""
        if self._ends_with_probabilities:
            return True
        if "crossentropy" in self._loss_name:
            settings: Any = getattr(self._loss, "get_config", dict)()
            return not settings.get("from_logits")
        return self._loss_name in ("bce", "mse", "meansquarederror")

    def unwrapped(self) -> Any:
        """Return the trained Keras model, for use without RoleML. It predicts in the targets' unit."""
        with self._in_use(), self._in_unit_of_targets() as network:
            if self._scale is None or network is self._predicting:
                return network
            try:
                with rng_state.preserved(), global_policy(self._policy):
                    copied = copy_model(network)
            except ValueError:  # Keras cannot rebuild the user's class
                return self._predicting
            for layer in layers_of(copied, "Normalization"):
                layer.finalize_state()
            note_absorbed_scale(copied, self._scale)
            return copied

    @contextmanager
    def _in_unit_of_targets(self) -> Iterator[Any]:
        """Yield a model that predicts in the targets' unit: if possible the user's own, else a wrapper."""
        if self._scale is None or self._output_layer is None:
            yield self._predicting
        else:
            with absorbed_scale(self._output_layer, self._scale):
                yield self.network

    @cached_property
    def _output_layer(self) -> Any:
        """The `Dense` layer that alone makes the model's outputs, or None."""
        layers = layers_of(self.network, "Dense")
        return next((each for each in layers if is_output_layer(each, self.network, self._blank)), None)

    def _inputs(self, x: Any) -> Any:
        """Return samples as an array, with the channels of images where the model expects them."""
        if self._moves_channels:
            return np.ascontiguousarray(np.moveaxis(as_array(x), 1, -1))
        return as_array(x)

    def _pairs(self, data: Iterable[Any]) -> Iterator[tuple[Any, Any]]:
        """Yield batches `(x, y)` of arrays. Classes become one-hot vectors if the loss needs those."""
        needs_one_hot = self._task == "classification" and self._loss_name.startswith("categorical")
        for x, y in data:
            check_cancelled()
            labels = as_array(y)
            if needs_one_hot:
                labels = (labels[..., None] == np.arange(self._width)).astype(np.float32)
            yield _with_backend_dtype(self._inputs(x)), _with_backend_dtype(labels)

    def _batches_for_keras(self, data: Iterable[Any]) -> Iterator[Any] | None:
        """Return a generator of batches for `fit` or `evaluate`, or None if there are no batches."""
        pairs = self._pairs(data)
        first = next(pairs, None)
        if first is None:
            return None
        if not self._has_built_metrics:
            self._build_metrics(first)
        return (pair for pair in itertools.chain([first], pairs))

    def _build_metrics(self, batch: tuple[Any, Any]) -> None:
        """Let Keras build its loss and metrics on a batch, without changing the model's state.

        Otherwise, the first `fit` does so. On torch, that takes random numbers, so a resumed run would
        differ. With `steps_per_execution`, it uses up batches.
        """
        self._has_built_metrics = True
        if (self.is_on_torch and self._loss is not None) or self.network.steps_per_execution > 1:
            state = self.state_dict()
            with rng_state.preserved():
                self.network.evaluate(*batch, verbose=0)
                if self.scales_target:
                    self._predicting.evaluate(*batch, verbose=0)
            self.load_state_dict(state)

    def _batches_for_user(self, data: Iterable[Any]) -> list[Any]:
        """Return the batches for the user's `fit` or `evaluate`, as pairs of the backend's tensors."""
        import keras

        return [tuple(map(keras.ops.convert_to_tensor, pair)) for pair in self._pairs(data)]


def _with_backend_dtype(array: Any) -> Any:
    """Return an array with the dtype in which the backend computes. JAX warns if it must narrow 64 bits."""
    import keras

    if keras.backend.backend() != "jax":
        return array
    import jax

    return array.astype(jax.dtypes.canonicalize_dtype(array.dtype), copy=False)


def _with_call_after_steps(data: Iterable[Any], call: Callable[[Any], object]) -> tuple[Iterator[Any], Any]:
    """Return the batches for Keras's `evaluate`, and a callback that calls a function with each of them.

    The function may run the model. On JAX, that is only possible in a callback.
    """
    import keras

    pending = deque[Any]()

    def batches() -> Iterator[Any]:
        for batch in data:
            pending.append(batch)
            yield batch

    class AfterSteps(keras.callbacks.Callback):  # type: ignore[misc]  # Keras has no types
        def on_test_batch_end(self, batch: int, logs: Any = None) -> None:
            _ = self.model  # on JAX, this access gives the variables their values back
            with rng_state.preserved():
                while pending:
                    call(pending.popleft())

    return batches(), AfterSteps()


def layers_of(network: Any, class_name: str) -> list[Any]:
    """Return a model's layers of a class of `keras.layers`, also those within the user's own layers."""
    import keras

    cls = getattr(keras.layers, class_name)
    return [part for part in contents_of(network) if issubclass(type(part), cls)]


def _build_or_copy(definition: Any, arguments: Mapping[str, Any], *, copies: bool) -> Any:
    """Return a Keras model for one client: a copy of `definition`, or the result of calling it."""
    network = definition
    if not is_keras_model(definition):
        network = definition(**with_objects(dict(arguments)))
    if not is_keras_model(network):
        raise TypeError(f"{definition} makes a {type(network).__qualname__}; a Keras model is needed")
    import keras

    for name, value in vars(network).items():
        if isinstance(value, keras.Optimizer) and value is not getattr(network, "optimizer", None):
            raise option_error(
                "model",
                f"has a second optimiser, {name!r}, whose state would be lost; train it in a 'script'",
            )
    is_copied = copies or network is definition
    network, _ = split_scale(network)
    if is_copied:
        return copy_model(network)
    return network


def _build_optimizer(optimizer: Any, arguments: Mapping[str, Any], lr: float | None) -> Any:
    """Return a new Keras optimiser for a name such as "adam", or for a class."""
    import keras

    if type(optimizer) is str and "." not in optimizer:
        cls: Any = type(keras.optimizers.get(optimizer))
    else:
        cls = as_definition(optimizer)
    if not (isinstance(cls, type) and issubclass(cls, keras.Optimizer)):
        raise option_error(
            "optimizer", "is not the name or class of a Keras optimiser; set it in 'compile'", TypeError
        )
    options = dict(arguments)
    if "lr" in options:
        options["learning_rate"] = options.pop("lr")
    if lr is not None:
        options["learning_rate"] = float(lr)
    elif cls is keras.optimizers.SGD:
        options.setdefault("learning_rate", _SGD_LR)
    return cls(**options)


def _weights_by_position(network: Any) -> dict[str, Any]:
    """Return a model's weights in Keras's order, named by the positions of their layer and within it."""
    layers = itertools.groupby(network.weights, key=lambda weight: weight.path.rpartition("/")[0])
    return {
        f"{layer}.{position}": weight
        for layer, (_, weights) in enumerate(layers)
        for position, weight in enumerate(weights)
    }


def _image_shape_advice(network: Any, shape: Sequence[int]) -> str | None:
    """Return the options that give images the shape of a model's input, or None if that is not at fault."""
    expected = getattr(network, "input_shape", ())[1:]
    if len(shape) != 3 or len(expected) != 3 or not isinstance(expected, tuple):
        return None
    *sides, channels = expected if expected[-1] in (1, 3) else expected[::-1]
    *given_sides, given_channels = shape[::-1] if shape[0] in (1, 3) else shape
    options = []
    if None not in sides and sorted(sides) != sorted(given_sides):
        options.append(f"'size: {max(sides)}'")
        if sides[0] != sides[1]:
            options.append("a Resize in 'transforms'")
    if {channels, given_channels} == {1, 3}:
        options.append("'grey: true'" if channels == 1 else "'grey: false'")
    if not options:
        return None
    return f"it expects {expected}; for image files, write {' and '.join(options)}. Convert arrays yourself"


def _needs_channels_last(network: Any, shape: Sequence[int]) -> bool:
    """Tell whether samples are images with the channels first, as RoleML reads files, and must be turned."""
    import keras

    if len(shape) != 3 or shape[0] > 4:
        return False
    expected = getattr(network, "input_shape", None)
    if expected is None:
        return shape[-1] > 4 and keras.config.image_data_format() == "channels_last"
    return bool(expected[-1] == shape[0] != shape[-1])


def _scalar_metrics(result: Any) -> dict[str, float]:
    """Convert a loss, metrics by name or a `History` to numbers. A metric for each class gives its mean."""
    if result is None:
        return {}
    if hasattr(result, "history"):
        result = {name: values[-1] for name, values in result.history.items()}
    elif not isinstance(result, Mapping):
        result = {"loss": next(leaves(result))}  # `train_on_batch` lists the loss first
    return {name: float(as_array(value).mean()) for name, value in result.items()}
