"""Small tasks, each written as public PyTorch tutorials write it. Nothing here knows RoleML."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils.rnn import pack_padded_sequence, pad_sequence
from torch.utils.data import DataLoader, Dataset, TensorDataset, WeightedRandomSampler

N = 76


@dataclass
class Task:
    model: nn.Module
    data: Any
    loss: Any = None
    #: the body of the tutorial's loop: returns the loss of a batch
    step: Callable[[Any, Any], Any] | None = None
    #: returns the module's outputs for a batch
    forward: Callable[[Any, Any], Any] = lambda model, batch: model(batch[0])
    labels: Callable[[Any], Any] = lambda batch: batch[-1]
    #: the meaning of the outputs: classes, tags, binary, masks, labels, numbers, or None
    kind: str | None = "classes"
    ignored: int = -100
    #: True if an item changes each time that it is read
    is_random: bool = False
    options: dict[str, Any] = field(default_factory=dict)

    def loss_of(self, model: Any, batch: Any) -> Any:
        if self.step:
            return self.step(model, batch)
        return (self.loss or functional.cross_entropy)(self.forward(model, batch), self.labels(batch))


TASKS: dict[str, Callable[[], Task]] = {}


def task(make: Callable[[], Task]) -> Callable[[], Task]:
    TASKS[make.__name__] = make
    return make


class Items(Dataset):
    def __init__(self, item: Callable[[int], Any]) -> None:
        self.item = item

    def __len__(self) -> int:
        return N

    def __getitem__(self, index: int) -> Any:
        return self.item(index)


def mlp(inputs: int, outputs: int, *last: nn.Module) -> nn.Module:
    return nn.Sequential(nn.Linear(inputs, 8), nn.Tanh(), nn.Linear(8, outputs), *last)


def pixel_net(outputs: int, conv: Any = nn.Conv2d) -> nn.Module:
    return nn.Sequential(conv(1, 4, 3, padding=1), nn.Tanh(), conv(4, outputs, 1))


def points(classes: int = 3) -> tuple[Any, Any]:
    x = torch.randn(N, 4)
    return x, (x + torch.randn(N, 4))[:, :classes].argmax(1)


def sentences() -> list[Any]:
    return [torch.randint(1, 12, (int(length),)) for length in torch.randint(2, 8, (N,))]


def dice_and_bce(logits: Any, masks: Any) -> Any:
    chances = logits.sigmoid()
    dice = (2 * (chances * masks).sum() + 1) / (chances.sum() + masks.sum() + 1)
    return functional.binary_cross_entropy_with_logits(logits, masks) + 1 - dice


@task
def segmentation_2d_with_random_flips() -> Task:
    images = torch.randn(N, 1, 6, 6)
    masks = (images[:, 0] > 0).long() + (images[:, 0] > 1)

    def item(index: int) -> Any:
        image, mask = images[index], masks[index]
        return (image.flip(-1), mask.flip(-1)) if torch.rand(()) < 0.5 else (image, mask)

    return Task(pixel_net(3), Items(item), is_random=True)


@task
def segmentation_with_a_void_label() -> Task:
    images = torch.randn(N, 1, 6, 6)
    masks = (images[:, 0] > 0).long() + (images[:, 0] > 1)
    masks[:, 0] = 255
    return Task(
        pixel_net(3), TensorDataset(images, masks), nn.CrossEntropyLoss(ignore_index=255), ignored=255
    )


@task
def segmentation_with_one_channel_and_dice() -> Task:
    images = torch.randn(N, 1, 6, 6)
    return Task(pixel_net(1), TensorDataset(images, (images > 0.3).float()), dice_and_bce, kind="masks")


@task
def segmentation_3d_of_dicts() -> Task:
    scans = torch.randn(N, 1, 4, 4, 4)
    data = Items(lambda at: {"id": f"case{at}", "image": scans[at], "label": (scans[at, 0] > 0).long()})
    return Task(
        pixel_net(2, nn.Conv3d),
        data,
        forward=lambda model, batch: model(batch["image"]),
        labels=lambda batch: batch["label"],
    )


@task
def detection() -> Task:
    from torchvision.models.detection import FasterRCNN
    from torchvision.models.detection.faster_rcnn import FastRCNNPredictor, TwoMLPHead
    from torchvision.models.detection.rpn import AnchorGenerator
    from torchvision.ops import MultiScaleRoIAlign

    backbone = nn.Conv2d(3, 4, 4, stride=4)
    backbone.out_channels = 4
    model = FasterRCNN(
        backbone,
        min_size=16,
        max_size=16,
        rpn_anchor_generator=AnchorGenerator(((8,),), ((1.0,),)),
        box_roi_pool=MultiScaleRoIAlign(["0"], 2, 1),
        box_head=TwoMLPHead(16, 8),
        box_predictor=FastRCNNPredictor(8, 2),
        box_batch_size_per_image=4,
    )
    boxes = torch.tensor([[1.0, 1, 9, 9], [6, 5, 15, 14]])
    items = [
        (torch.rand(3, 16, 16), {"boxes": boxes[: 1 + at % 2], "labels": torch.ones(1 + at % 2).long()})
        for at in range(N)
    ]
    return Task(
        model,
        DataLoader(items, 8, collate_fn=lambda batch: tuple(zip(*batch, strict=True))),
        step=lambda model, batch: sum(model(list(batch[0]), list(batch[1])).values()),
        kind=None,
    )


class Tagger(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.embedding, self.lstm = nn.Embedding(12, 6, padding_idx=0), nn.LSTM(6, 6, batch_first=True)
        self.tags = nn.Linear(6, 4)

    def forward(self, tokens: Any) -> Any:
        return self.tags(self.lstm(self.embedding(tokens))[0])


@task
def tagging_padded_by_batch() -> Task:
    def collate(batch: Any) -> Any:
        tokens, tags = zip(*batch, strict=True)
        return pad_sequence(tokens, batch_first=True), pad_sequence(tags, True, padding_value=-100)

    def loss(logits: Any, tags: Any) -> Any:
        return functional.cross_entropy(logits.view(-1, 4), tags.view(-1))

    data = DataLoader([(each, each % 4) for each in sentences()], 8, shuffle=True, collate_fn=collate)
    return Task(Tagger(), data, loss, kind="tags")


@task
def tagging_with_the_padding_tag_0() -> Task:
    tokens, loss = pad_sequence(sentences(), batch_first=True), nn.CrossEntropyLoss(ignore_index=0)
    return Task(
        Tagger(),
        TensorDataset(tokens, (tokens % 3 + 1) * (tokens > 0)),
        loss,
        step=lambda model, batch: loss(model(batch[0]).view(-1, 4), batch[1].view(-1)),
        kind="tags",
        ignored=0,
    )


@task
def packed_lstm() -> Task:
    class Net(Tagger):
        def forward(self, tokens: Any, lengths: Any) -> Any:
            packed = pack_padded_sequence(self.embedding(tokens), lengths.cpu(), True, enforce_sorted=False)
            return self.tags(self.lstm(packed)[1][0][-1])

    def collate(batch: Any) -> Any:
        tokens, labels = zip(*batch, strict=True)
        return pad_sequence(tokens, True), torch.tensor(list(map(len, tokens))), torch.tensor(labels)

    data = DataLoader([(each, int(each[-1]) % 4) for each in sentences()], 8, collate_fn=collate)
    return Task(Net(), data, forward=lambda model, batch: model(*batch[:2]))


@task
def bag_of_words_with_the_label_first() -> Task:
    class Net(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.bag, self.last = nn.EmbeddingBag(12, 6), nn.Linear(6, 2)

        def forward(self, text: Any, offsets: Any) -> Any:
            return self.last(self.bag(text, offsets))

    def collate(batch: Any) -> Any:
        labels, texts = zip(*batch, strict=True)
        return torch.tensor(labels), torch.cat(texts), torch.tensor([0, *map(len, texts[:-1])]).cumsum(0)

    return Task(
        Net(),
        DataLoader([(int(each[0]) % 2, each) for each in sentences()], 8, collate_fn=collate),
        forward=lambda model, batch: model(*batch[1:]),
        labels=lambda batch: batch[0],
        options={"target": 0},
    )


@task
def forecasting_with_random_windows() -> Task:
    series = torch.sin(torch.arange(30.0) / 3 + 6 * torch.rand(N, 1))

    def item(index: int) -> Any:
        start = np.random.randint(20)
        return series[index, start : start + 6], series[index, start + 6 : start + 8]

    return Task(mlp(6, 2), Items(item), nn.MSELoss(), kind="numbers", is_random=True)


@task
def survival() -> Task:
    def cox(risk: Any, time: Any, event: Any) -> Any:
        order = time.argsort(descending=True)
        risk, event = risk[order, 0], event[order]
        return -((risk - risk.logcumsumexp(0)) * event).sum() / event.sum().clamp_min(1)

    data = TensorDataset(torch.randn(N, 4), torch.rand(N), (torch.rand(N) < 0.7).float())
    model = nn.Linear(4, 1, bias=False)
    return Task(model, data, cox, lambda model, batch: cox(model(batch[0]), *batch[1:]), kind=None)


@task
def autoencoder() -> Task:
    return Task(mlp(6, 6, nn.Sigmoid()), TensorDataset(torch.rand(N, 6)), nn.MSELoss(), kind="numbers")


@task
def variational_autoencoder() -> Task:
    class VAE(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.encoder, self.decoder = mlp(6, 4), mlp(2, 6, nn.Sigmoid())

        def forward(self, x: Any) -> Any:
            mu, logvar = self.encoder(x).chunk(2, dim=1)
            z = mu + torch.randn_like(mu) * (0.5 * logvar).exp() if self.training else mu
            return self.decoder(z), mu, logvar

    def loss_function(recon_x: Any, x: Any, mu: Any, logvar: Any) -> Any:
        return functional.binary_cross_entropy(recon_x, x) - 0.5 * (1 + logvar - mu**2 - logvar.exp()).mean()

    def step(model: Any, batch: Any) -> Any:
        recon, mu, logvar = model(batch[0])
        return loss_function(recon, batch[0], mu, logvar)

    x = torch.rand(N, 6)
    return Task(VAE(), TensorDataset(x, x), loss_function, step, kind=None)


class Twins(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.net = mlp(4, 2)

    def forward(self, input1: Any, input2: Any) -> Any:
        return self.net(input1), self.net(input2)


@task
def siamese_network() -> Task:
    class ContrastiveLoss(nn.Module):
        def forward(self, output1: Any, output2: Any, label: Any) -> Any:
            distance = functional.pairwise_distance(output1, output2, keepdim=True)
            return ((1 - label) * distance**2 + label * (2 - distance).clamp(min=0) ** 2).mean()

    (x, y), loss = points(), ContrastiveLoss()

    def item(index: int) -> Any:
        other = int(torch.randint(N, ()))
        return x[index], x[other], torch.tensor([float(y[index] != y[other])])

    return Task(
        Twins(),
        Items(item),
        loss,
        lambda model, batch: loss(*model(*batch[:2]), batch[2]),
        lambda model, batch: model(*batch[:2]),
        kind=None,
        is_random=True,
    )


@task
def triplets() -> Task:
    class Net(Twins):
        def forward(self, anchor: Any, positive: Any, negative: Any) -> Any:
            return self.net(anchor), self.net(positive), self.net(negative)

    loss, data = nn.TripletMarginLoss(), TensorDataset(*torch.randn(3, N, 4))
    return Task(
        Net(), data, loss, lambda net, batch: loss(*net(*batch)), lambda net, batch: net(*batch), kind=None
    )


@task
def image_with_a_table() -> Task:
    class Net(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.conv, self.head = nn.Conv2d(1, 2, 4), mlp(6, 3, nn.Dropout(0.1))

        def forward(self, image: Any, table: Any) -> Any:
            return self.head(torch.cat([self.conv(image).flatten(1), table], 1))

    images, (x, y) = torch.randn(N, 1, 4, 4), points()
    data = Items(lambda at: ((images[at], x[at]), int(y[at])))
    return Task(Net(), data, forward=lambda model, batch: model(*batch[0]))


@task
def several_heads() -> Task:
    class Net(nn.Module):
        def __init__(self) -> None:
            super().__init__()
            self.body, self.kind, self.age = mlp(4, 5), nn.Linear(5, 3), nn.Linear(5, 1)

        def forward(self, x: Any) -> Any:
            return {"kind": self.kind(self.body(x)), "age": self.age(self.body(x))[:, 0]}

    def loss(outputs: Any, targets: Any) -> Any:
        kind = functional.cross_entropy(outputs["kind"], targets["kind"])
        return kind + functional.l1_loss(outputs["age"], targets["age"])

    x, y = points()
    return Task(Net(), Items(lambda at: (x[at], {"kind": y[at], "age": x[at, 3]})), loss, kind=None)


@task
def sample_weights() -> Task:
    def loss(outputs: Any, labels: Any, weights: Any) -> Any:
        return (functional.cross_entropy(outputs, labels, reduction="none") * weights).mean()

    return Task(
        mlp(4, 3),
        TensorDataset(*points(), torch.rand(N)),
        loss,
        lambda model, batch: loss(model(batch[0]), *batch[1:]),
        labels=lambda batch: batch[1],
    )


@task
def weighted_sampler() -> Task:
    x = torch.randn(N, 4)
    y = (x[:, 0] > 0.6).long()
    sampler = WeightedRandomSampler(1 / torch.bincount(y)[y].float(), N)
    return Task(mlp(4, 2), DataLoader(TensorDataset(x, y), 8, sampler=sampler))


@task
def focal_loss_with_a_column_of_floats() -> Task:
    def focal(logits: Any, targets: Any) -> Any:
        each = functional.binary_cross_entropy_with_logits(logits, targets, reduction="none")
        return ((1 - (-each).exp()) ** 2 * each).mean()

    x, y = points(2)
    return Task(mlp(4, 1), TensorDataset(x, y[:, None].float()), focal, kind="binary")


@task
def several_labels() -> Task:
    x = torch.randn(N, 4)
    return Task(mlp(4, 3), TensorDataset(x, (x[:, :3] > 0).float()), nn.BCEWithLogitsLoss(), kind="labels")


@task
def mixed_precision() -> Task:
    class Net(nn.Sequential):
        @torch.autocast("cpu", dtype=torch.bfloat16)
        def forward(self, x: Any) -> Any:
            return super().forward(x)

    return Task(Net(*mlp(4, 3)), TensorDataset(*points()))


@task
def compiled_with_a_sigmoid() -> Task:
    model = torch.compile(mlp(4, 1, nn.Sigmoid()), backend="aot_eager")
    return Task(
        model,
        TensorDataset(*points(2)),
        step=lambda model, batch: functional.binary_cross_entropy(model(batch[0])[:, 0], batch[1].float()),
        forward=lambda model, batch: model(batch[0]),
        kind="chances",
    )


@task
def hugging_face_classifier_with_its_collator() -> Task:
    import datasets
    import tokenizers
    import transformers

    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({str(at): at for at in range(12)}, "1"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.Whitespace()
    tokenizer = transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="0")
    texts = [" ".join(map(str, each.tolist())) for each in sentences()]
    rows = datasets.Dataset.from_dict({**tokenizer(texts), "label": [int("7" in each) for each in texts]})
    config = transformers.BertConfig(
        vocab_size=12, hidden_size=8, num_hidden_layers=1, num_attention_heads=1, intermediate_size=8
    )
    config.initializer_range = 0.5
    return Task(
        transformers.BertForSequenceClassification(config),
        DataLoader(rows, 8, shuffle=True, collate_fn=transformers.DataCollatorWithPadding(tokenizer)),
        step=lambda model, batch: model(**batch).loss,
        forward=lambda model, batch: model(**batch).logits,
        labels=lambda batch: batch["labels"],
    )
