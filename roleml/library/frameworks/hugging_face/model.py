"""A pretrained model of Hugging Face for texts or images, of which only adapters are trained and sent.

Hu et al., "LoRA: Low-Rank Adaptation of Large Language Models", ICLR 2022 (arXiv:2106.09685).
"""

from __future__ import annotations

import copy
import logging
import math
import os
import threading
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

import peft
import torch
import transformers
from torch import nn
from torch.optim import Optimizer

from roleml.core.logs import warn_once
from roleml.core.role.helpers import check_cancelled
from roleml.library.floors import floors, warn_owner
from roleml.library.frameworks.hugging_face.adapters import (
    add_missing_layers,
    save_statistics,
    train_in_float32,
    warn_of_unmatched_layers,
)
from roleml.library.frameworks.hugging_face.answer_tokens import AnswerTokenizer, EncodedConversation, padded
from roleml.library.frameworks.hugging_face.tokens import Tokens
from roleml.library.models.conversations import Conversation
from roleml.library.models.observed import Observe, ObservedBatch
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.batches import MeanLoss
from roleml.library.models.torch.copies import copy_module
from roleml.library.models.torch.devices import input_to_device, move
from roleml.library.models.torch.step_options import StepOptions
from roleml.library.models.torch.training_steps import TrainingSteps
from roleml.library.models.torch.wrapped import implied_lr, make_optimizer
from roleml.shared.importing import as_definition
from roleml.shared.named import Named

logger = logging.getLogger("roleml.data")

LOSSES: dict[str, type[nn.Module]] = {"regression": nn.MSELoss, "multilabel": nn.BCEWithLogitsLoss}
#: Otherwise transformers offers to run the code in a model's folder, which a stranger's run may have named.
_NO_CODE: dict[str, Any] = {"trust_remote_code": False}
#: the options with which a model's `config.json` can name a kernel, and their values that need only torch
_IMPLEMENTATIONS = {
    "attn_implementation": ("eager", "sdpa", "flex_attention"),
    "experts_implementation": ("eager", "batched_mm", "grouped_mm"),
}


@dataclass
class _Base:
    """A pretrained model, whose frozen weights all models of a process share."""

    module: Any
    #: for images, their processor
    tokenizer: Any
    #: the layers that the files lack, such as a last one for new classes
    new: Sequence[str] = ()
    #: the new layers that saved parameters may lack, since earlier versions did not train them
    optional: Sequence[str] = ()
    #: None for images
    tokens: Tokens | None = None


_bases: WeakValueDictionary[Any, _Base] = WeakValueDictionary()
_loading = threading.Lock()


class PretrainedModel(SimpleTorchModel):
    """A model that classifies or continues texts, or classifies images. Batches are `(samples, labels)`.

    If the samples of a language model are conversations, its loss covers only their answers.
    """

    applies_lr = trains_as_usual = True
    one_hot_axis = None
    __step_options = StepOptions()
    __whole_answers = True

    def build_model(  # type: ignore[override]  # the options of this model
        self,
        name: str | None = None,
        module: Any = None,
        task: str = "text",
        outputs: int = 1,
        rank: int = 8,
        layers: Sequence[str] | str | None = None,
        max_tokens: int = 256,
        dtype: str = "float32",
        optimizer: Any = "adamw",
        optimizer_args: Mapping[str, Any] | None = None,
        lr: float | None = None,
        images: bool = False,
        precision: str | None = None,
        accumulate: int | None = None,
        max_grad_norm: float | None = None,
        whole_answers: bool = True,
    ) -> tuple[nn.Module, Optimizer, nn.Module]:
        """Load a pretrained model and add LoRA adapters. Return the module, its optimiser and the loss.

        Args:
            name: a name on the Hugging Face Hub, or a folder.
            module: instead of a name, a model of transformers or peft, or a function that makes one.
            task: `text` to continue texts, or `classification`, `multilabel` or `regression`.
            outputs: the number of classes, or of numbers to predict.
            rank: the rank of the adapters, unless `module` has its own.
            layers: the names of the layers that get adapters, or `all-linear`. By default, peft chooses.
            max_tokens: longer texts are cut off. It is also the longest answer that is generated.
            dtype: the type of the frozen weights, such as `bfloat16`.
            optimizer: see `make_optimizer`.
            images: the samples are images `(channels, height, width)` from 0 to 1.
            precision: `bf16` or `fp16`, for mixed precision in the training.
            accumulate: the number of batches for each step of the optimiser.
            max_grad_norm: the norm to which the gradients are clipped before each step.
            whole_answers: False learns only what the chat template keeps of a conversation, as 1.0.0 did.
        """
        self.__whole_answers = whole_answers
        self.skip_frozen = True
        self._task = task
        if isinstance(module, Named):
            module_key = module.token
        else:
            module_key = module
        key = (name, module_key, task, outputs, dtype, self.device)
        load = _load_for_images if images else _load_for_texts
        with _loading, torch.random.fork_rng(devices=[]), _silence_transformers():
            torch.default_generator.manual_seed(0)  # the same for the first model as for later ones
            self._base = _bases[key] = _bases.get(key) or load(name, module, task, outputs, dtype)
        move(self._base.module, self.device)
        if images:
            self._max_tokens = 0
        else:
            self._max_tokens = min(max_tokens, self._base.tokenizer.model_max_length)
        frozen = [weight for weight in self._base.module.parameters() if not weight.requires_grad]
        network = copy_module(self._base.module, shared=frozen)
        if not hasattr(network, "peft_config"):
            if images:
                task_type = None
                layers = layers or _layers_for_images(network)
            else:
                if task == "text":
                    task_type = "CAUSAL_LM"
                else:
                    task_type = "SEQ_CLS"
                layers = layers or None
            if not isinstance(layers, str | None):
                layers = list(layers)
            adapters = peft.LoraConfig(
                task_type=task_type,
                r=rank,
                lora_alpha=2 * rank,
                target_modules=layers,
                modules_to_save=list(self._base.new) or None,
                fan_in_fan_out=any(isinstance(layer, transformers.Conv1D) for layer in network.modules()),
            )
            try:
                network = peft.get_peft_model(network, adapters)
            except ValueError as error:
                raise ValueError(
                    f"cannot add adapters: {error}; try 'model_args: {{layers: all-linear}}'"
                ) from error
            if isinstance(layers, list):
                warn_of_unmatched_layers(network, layers)
        elif layers:
            warn_of_unmatched_layers(network, [layers] if isinstance(layers, str) else layers)
        train_in_float32(network)
        self.__step_options = StepOptions(precision, accumulate, max_grad_norm)
        self.__step_options.check(network, None, self.device)
        return (
            network,
            make_optimizer(network, optimizer, optimizer_args, lr),
            LOSSES.get(task, nn.CrossEntropyLoss)(),
        )

    @staticmethod
    def implied_arguments(arguments: Mapping[str, Any]) -> dict[str, Any]:
        """Return `{"lr": the optimiser's default}` if the model's `arguments` set no `lr`, or else `{}`.

        `roleml.runs.defaults` records it among the settings of a run.
        """
        return implied_lr(arguments)

    def train(self, data: Iterable[Any], **options: Any) -> dict[str, float]:
        """Train for one epoch. Return the mean `loss` of all labels, or of all tokens."""
        self.module.train()
        mean = MeanLoss(self.criterion)
        steps = TrainingSteps(self.module, self.optimizer, self.criterion, self.device, self.__step_options)
        with self.adjusted(**options), steps:
            for batch in data:
                with steps.forward_pass():
                    results = list(self._outputs([batch]))  # none for texts of a single token
                for outputs, labels in results:
                    loss = self.criterion(outputs, labels)
                    steps.descend(loss)
                    mean.add(loss, labels)
        return mean.metrics()

    @property
    def loop_options(self) -> list[str]:
        """The options that only `train` applies, so that an algorithm's own steps would ignore them."""
        return self.__step_options.used

    def count_step_batches(self) -> int:
        """Return the number of batches for one step of the optimiser."""
        return self.__step_options.batches_per_step

    def test(self, data: Iterable[Any]) -> dict[str, float]:
        """Return the mean `loss`, with the `accuracy` of classes or the `perplexity` of a language model."""
        return self.observed_test(data, None)

    def observed_test(self, data: Iterable[Any], observe: Observe | None) -> dict[str, float]:
        """Work like `test`, and show each batch to `observe`: see `library.models.observed`."""
        self.module.eval()
        total = 0.0
        correct = 0
        count = 0
        with torch.no_grad():
            for outputs, labels in self._outputs(data):
                if observe is not None and self._task != "text":  # its rows would be tokens
                    observe(ObservedBatch(labels, partial(self.__scores_of_logits, outputs)))
                total += self.criterion(outputs, labels).item() * len(labels)
                count += len(labels)
                if self._task == "classification":
                    correct += int((outputs.argmax(dim=1) == labels).sum())
        if not count:
            return {}
        loss = total / count
        if self._task == "text":
            perplexity = math.inf if loss > 700 else math.exp(loss)  # `exp` would overflow
            return {"loss": loss, "perplexity": perplexity}
        if self._task == "classification":
            return {"accuracy": correct / count, "loss": loss}
        return {"loss": loss}

    def scores(self, samples: Any) -> Any:
        """Return the probabilities of the classes, or the predicted numbers."""
        with torch.no_grad():
            return self.__scores_of_logits(self.module.eval()(**self._inputs(samples)).logits)

    def __scores_of_logits(self, logits: torch.Tensor) -> Any:
        outputs = logits.float().cpu()
        if self._task == "regression":
            return outputs.numpy()
        if self._task == "multilabel":
            return outputs.sigmoid().numpy()
        return outputs.softmax(dim=1).numpy()

    def generate_answers(self, prompts: Sequence[Conversation]) -> list[str]:
        """Return the answer to each prompt, by greedy decoding."""
        if not len(prompts):
            return []
        tokenizer = self._base.tokenizer
        module: Any = self.module.eval()
        rows = list(map(self._answers.prompt_ids, prompts))
        width = max(map(len, rows))
        positions = getattr(module.config, "max_position_embeddings", None) or math.inf
        if width >= positions:
            raise ValueError(f"a prompt has {width:,} tokens, and the model takes {positions:,}; shorten it")
        if width + self._max_tokens > positions and len(rows) > 1:  # padding would shorten other answers
            return [answer for prompt in prompts for answer in self.generate_answers([prompt])]
        end_ids = self._answers.end_ids()
        with _silence_transformers():
            generated = module.generate(
                input_ids=padded(rows, tokenizer.pad_token_id, left=True).to(self.device),
                attention_mask=padded([[1] * len(row) for row in rows], 0, left=True).to(self.device),
                max_new_tokens=min(self._max_tokens, positions - width),
                do_sample=False,
                eos_token_id=end_ids or None,
                pad_token_id=tokenizer.pad_token_id,
            )
        return [self._answers.decode(row[width:], end_ids) for row in generated.tolist()]

    def describe_answers(self, conversations: Sequence[Conversation]) -> Iterator[str]:
        """Yield notes on how these conversations are learnt. Raise ValueError if no answer would be."""
        encoded = self.__encode(conversations)
        limit = self._max_tokens
        if not any(each.has_answer() for each in encoded):
            raise ValueError("no message has the role 'assistant', so there are no answers to learn")
        longest = max(len(sequence.ids) for each in encoded for sequence in each.sequences)
        advice = f"write 'model_args: {{max_tokens: {longest}}}'"
        if not any(each.has_answer(end=limit) for each in encoded):
            raise ValueError(f"the limit of {limit} tokens cuts off all answers; {advice}")
        if self._base.tokenizer.chat_template:
            yield "the loss covers only the answers, within the model's chat template"
        else:
            yield "the loss covers only the answers, which follow their prompts on a new line"
        if any(each.is_divided for each in encoded):
            yield (
                "the chat template changes a finished conversation, so answers are learnt one by one, each "
                "after the prompt that 'predict' would give it"
            )
        cut = sum(each.has_answer(start=limit) for each in encoded)
        if cut:
            share = f"{cut:,} of {len(encoded):,} checked rows"
            yield f"the limit of {limit} tokens truncated answers in {share}; to keep them, {advice}"

    def __encode(self, conversations: Iterable[Conversation]) -> list[EncodedConversation]:
        return [self._answers.encode(each, whole_answers=self.__whole_answers) for each in conversations]

    def __lost_text_warning(self, kind: str) -> str:
        """Return the warning that the training lacks a kind of text, such as "system messages"."""
        if self.__whole_answers:
            advice = "choose a model whose chat template has a place for it, or move it into other messages"
        else:
            advice = "this run keeps the rule with which it began, and a new run may learn it"
        return f"the model's chat template leaves out {kind}, so the training lacks that text; {advice}"

    @property
    def _answers(self) -> AnswerTokenizer:
        assert self._base.tokens is not None
        return self._base.tokens.answers

    def unwrapped(self) -> nn.Module:
        """Return a copy of the trained peft model in evaluation mode, for use without RoleML.

        It is a copy, since merging its adapters would change the base weights that other clients share.
        """
        module = copy_module(self.module)
        if isinstance(module, peft.PeftModel):  # a model of transformers can hold adapters itself
            save_statistics(module)
        return module.eval()

    def upgraded_params(self, saved: Mapping[str, Any]) -> dict[str, Any]:
        """Complete parameters that an earlier version saved, with initial weights for the missing layers.

        These are newly initialised layers, such as a pooler, which that version did not train.
        """
        return add_missing_layers(saved, self._module, self._base.optional)

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore a checkpoint. If it is an older one that lacks layers, its optimiser state is ignored."""
        params = self.upgraded_params(state_dict["module"])
        if params.keys() - {*state_dict["module"], *state_dict.get("dropped", ())}:
            # the saved optimiser is for other parameters
            state_dict = {**state_dict, "module": params, "optimizer": self.optimizer.state_dict()}
        super().load_state_dict(state_dict)

    def saved_parts(self) -> Mapping[str, Any]:
        """Return the gradient scaler, if there is one. A checkpoint needs no other attributes."""
        return self.__step_options.saved_parts()

    def _weights_of_all_clients(self) -> Iterable[torch.Tensor]:
        """Return the weights of the pretrained model."""
        return list(self._base.module.parameters())

    def _tensors_by_name(self) -> dict[str, torch.Tensor]:
        """Return the module's tensors by name, without the frozen base weights that all clients share."""
        # an idle model must not free the shared weights
        return self._params_of(self._module, keep_vars=True)

    def _inputs(self, samples: Any) -> Any:
        """Convert a batch of texts or images to the module's keyword arguments, on its device."""
        if self._base.tokens is None:
            return {"pixel_values": self._pixels(samples)}
        return self._base.tokens.of(samples, self._max_tokens).to(self.device)

    def _language_inputs(self, samples: Any) -> tuple[Any, torch.Tensor]:
        """Return a language model's keyword arguments, and a mask of the tokens that its loss covers."""
        if not isinstance(samples[0], Conversation):
            tokens = self._inputs(samples)
            return tokens, tokens["attention_mask"].bool()
        limit = self._max_tokens
        encoded = self.__encode(samples)
        cut = sum(each.has_answer(start=limit) for each in encoded)
        _warn_of_rows(cut, "the length limit truncated answers; raise 'max_tokens' in 'model_args'")
        for kind, count in sorted(Counter(kind for each in encoded for kind in each.lost).items()):
            _warn_of_rows(count, self.__lost_text_warning(kind))
        sequences = [sequence for each in encoded for sequence in each.sequences]
        rows = [each.ids[:limit] for each in sequences]
        tokens = {
            "input_ids": padded(rows, self._base.tokenizer.pad_token_id).to(self.device),
            "attention_mask": padded([[1] * len(row) for row in rows], 0).to(self.device),
        }
        return tokens, padded([each.is_answer[:limit] for each in sequences], False).to(self.device)

    def _pixels(self, images: Any) -> torch.Tensor:
        """Resize and normalise a batch of images with values from 0 to 1, as the pretrained model expects."""
        processor = self._base.tokenizer
        model = self._base.module
        pixels = input_to_device(torch.as_tensor(images), self.device).float()
        channels = getattr(model.config, "num_channels", 3)
        if pixels.shape[1] not in (1, channels):
            raise ValueError(
                f"the images have the shape {tuple(pixels.shape[1:])}, and the model needs "
                f"({channels}, height, width)"
            )
        if pixels.max() > 2 or pixels.min() < -0.5:
            raise ValueError("a pretrained model needs images from 0 to 1, and scales them itself")
        sizes = dict(getattr(processor, "crop_size", None) or processor.size)
        side = sizes.get("height") or sizes.get("shortest_edge")
        size: Any = (side, sizes.get("width") or side)
        if side and pixels.shape[2:] != size:
            pixels = nn.functional.interpolate(pixels, size, mode="bilinear", antialias=True)
        pixels = pixels.expand(-1, channels, -1, -1)
        if getattr(processor, "do_normalize", False):
            scales = (processor.image_mean, processor.image_std)
            mean, deviation = (pixels.new_tensor(scale).reshape(-1, 1, 1) for scale in scales)
            pixels = (pixels - mean) / deviation
        return pixels.to(model.dtype)

    def _outputs(self, data: Iterable[Any]) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Yield the outputs and labels of each batch. The labels of a language model are the next tokens."""
        for samples, y in data:
            check_cancelled()
            if self._task == "text":
                tokens, is_learnt = self._language_inputs(samples)
                outputs = self.module(**tokens).logits.float()[:, :-1][is_learnt[:, 1:]]
                labels = tokens["input_ids"][:, 1:][is_learnt[:, 1:]]
            else:
                outputs = self.module(**self._inputs(samples)).logits.float()
                labels = input_to_device(torch.as_tensor(y), self.device)
            if self._task in LOSSES:
                labels = labels.float().reshape(outputs.shape)
            if len(labels):
                yield outputs, labels


def _warn_of_rows(count: int, warning: str) -> None:
    """Warn about some rows of a batch. If they are fewer than a site's `min_count`, tell only its owner."""
    if count >= floors().min_count:
        warn_once(logger, warning)
    elif count:
        warn_owner(warning)


def _load_for_texts(name: str | None, user_module: Any, task: str, outputs: int, dtype: str) -> _Base:
    """Load a Hugging Face text model with its tokenizer, and freeze it unless it already has adapters.

    Args:
        name: a name on the Hugging Face Hub, or a folder.
        user_module: a model to copy instead, or a function that builds one, or None.
        task: "text" for a language model. Any other task gets a head with `outputs` outputs.
    """
    module: Any
    if user_module is not None:
        user_module = as_definition(user_module)
        if isinstance(user_module, nn.Module):
            module = copy_module(user_module)
        else:
            module = user_module()
        name = name or getattr(module, "name_or_path", None)
    if not name:
        raise ValueError("the data are texts, and the model has no tokenizer; use a Hugging Face model")
    try:
        if user_module is None:
            cls: Any = transformers.AutoModelForCausalLM
            head = {}
            if task != "text":
                cls = transformers.AutoModelForSequenceClassification
                head = {"num_labels": outputs, "ignore_mismatched_sizes": True}
            module, report = cls.from_pretrained(
                name, dtype=dtype, output_loading_info=True, **head, **_without_downloaded_code(name)
            )
            new_layers = _new_layers(report)
            optional = new_layers - _new_layers({**report, "mismatched_keys": ()})
        elif task == "text":
            new_layers = optional = set()
        else:
            new_layers = optional = _layers_without_pretrained_weights(module)
        tokenizer: Any = transformers.AutoTokenizer.from_pretrained(name, padding_side="right", **_NO_CODE)
    except OSError as error:
        raise ValueError(f"cannot load {name!r} from a folder or from Hugging Face: {error}") from error
    if task == "text" and type(module.config) in transformers.MODEL_FOR_MASKED_LM_MAPPING:
        raise ValueError(
            f"{name} cannot continue texts; use a language model, or name the labels as 'target', with "
            "'task: classification'"
        )
    if tokenizer.pad_token is None:
        tokenizer.pad_token = tokenizer.eos_token
    module.config.pad_token_id = tokenizer.pad_token_id
    if not hasattr(module, "peft_config"):
        module.requires_grad_(False)
    new_layers = {
        layer for layer in new_layers if not layer.startswith("classifier.")
    }  # peft trains all of it anyway
    optional = (optional & new_layers) - {"classifier", "score"}
    return _Base(
        module, tokenizer, sorted(new_layers), sorted(optional), Tokens(tokenizer, ends=task == "text")
    )


def _without_downloaded_code(name: str) -> dict[str, Any]:
    """Return the options of `from_pretrained` with which the model `name` fetches no code.

    transformers downloads compiled kernels by default. Here, that needs its variable `USE_HUB_KERNELS=1`.
    """
    if os.environ.get("USE_HUB_KERNELS", "").upper() in ("1", "ON", "YES", "TRUE"):
        return _NO_CODE
    config, _ = transformers.PreTrainedConfig.get_config_dict(name)
    options = {**_NO_CODE, "use_kernels": False}
    for option, built_in in _IMPLEMENTATIONS.items():
        options[option] = config[option] if config.get(option) in built_in else None
    return options


def _new_layers(report: Mapping[str, Any]) -> set[str]:
    """Return the layers that got random weights, according to the report of `from_pretrained`."""
    keys = [*report["missing_keys"], *(mismatch[0] for mismatch in report["mismatched_keys"])]
    return {key.rpartition(".")[0] for key in keys}


def _layers_without_pretrained_weights(module: Any) -> set[str]:
    """Return the names of the randomly initialised layers in a transformers model that a user has loaded.

    Only loading the model again reveals them. If that is not possible, the result is empty.
    """
    if hasattr(module, "peft_config") or not isinstance(module, transformers.PreTrainedModel):
        return set()
    options: dict[str, Any] = {
        "config": copy.deepcopy(module.config),
        "dtype": "auto",
        "local_files_only": True,
        "use_kernels": False,
        **dict.fromkeys(_IMPLEMENTATIONS),
    }
    try:
        _, report = type(module).from_pretrained(
            module.name_or_path, ignore_mismatched_sizes=True, output_loading_info=True, **options
        )
    except OSError, TypeError, ValueError:
        # it was made from a configuration, or its class needs further arguments
        return set()
    return _new_layers(report)


def _load_for_images(name: str | None, _: Any, task: str, outputs: int, dtype: str) -> _Base:
    """Load and freeze a Hugging Face image classifier with `outputs` classes, and its image processor."""
    cls: Any = transformers.AutoModelForImageClassification
    processors: Any = transformers.AutoImageProcessor
    head = {"num_labels": outputs, "ignore_mismatched_sizes": True}
    try:
        module, report = cls.from_pretrained(
            name, dtype=dtype, output_loading_info=True, **head, **_without_downloaded_code(str(name))
        )
        processor = processors.from_pretrained(name, **_NO_CODE)
    except OSError as error:
        raise ValueError(f"cannot load {name!r} from a folder or from Hugging Face: {error}") from error
    except ValueError as error:
        raise ValueError(f"{name} cannot classify images: {str(error).splitlines()[0]}") from error
    module.requires_grad_(False)
    new = _new_layers(report)
    linear = [path for path, layer in module.named_modules() if isinstance(layer, nn.Linear)]
    return _Base(module, processor, sorted(new | set(linear[-1:])))  # the last layer is always trained


def _layers_for_images(module: nn.Module) -> list[str]:
    """Return the names of an image model's layers that get LoRA adapters by default.

    These are all linear layers but the last one, or the convolutions if there are no such layers.
    """
    layers = dict(module.named_modules())
    linear = [name for name, layer in layers.items() if isinstance(layer, nn.Linear)][:-1]
    return linear or [
        name for name, layer in layers.items() if isinstance(layer, nn.Conv2d) and layer.groups == 1
    ]


@contextmanager
def _silence_transformers() -> Iterator[None]:
    """Let transformers log only errors within the context. It would warn of the intended new last layer."""
    logs: Any = transformers.logging
    verbosity = logs.get_verbosity()
    logs.set_verbosity_error()
    try:
        yield
    finally:
        logs.set_verbosity(verbosity)
