"""The keyword arguments of `train` and `statistics`, for editors and type checkers."""

# written by docs/tools/option_files.py from the options' declarations: edit those, then `make schema`

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, Protocol, SupportsFloat, SupportsIndex, TypedDict

from roleml.library.algorithms import Algorithm
from roleml.library.architectures import Architecture

type FilePath = str | os.PathLike[str]
# the protocols admit NumPy's numbers
type Integer = int | SupportsIndex
type Number = float | SupportsFloat


class TorchDevice(Protocol):
    """A `torch.device`."""

    @property
    def type(self) -> str:
        """The kind of device, such as cuda."""


class Array(Protocol):
    """A NumPy array, which a call may pass in place of a list."""

    def tolist(self) -> Any:
        """Return the items as a list of Python values."""


class TrainKeywords(TypedDict, total=False):
    """The options of `federated.train`. None selects the default."""

    model_args: Mapping[str, Any] | None
    """arguments of the model's class; for a pretrained model: rank, layers, max_tokens, dtype; for trees:
    max_depth and others."""
    start_from: FilePath | Mapping[str, str] | None
    """warm start: continue training the model in an earlier run's folder; at a hub, {delivered: NAME} is
    the model in use."""
    rounds: Integer | None
    """the number of rounds; by default, trees get 100, and linear models up to 500 (default: 10)."""
    per_round: Integer | Number | None
    """the cohort: clients per round, or a fraction such as 0.1; by default all."""
    enough: Integer | Number | None
    """the quorum: the number or fraction of updates that ends a round; by default all."""
    at_least: Integer | Number | None
    """the minimum number or fraction of updates in a round; by default half."""
    deadline_s: Number | None
    """the seconds after which a round continues without its stragglers."""
    wait_for_lost: bool | None
    """wait for clients that are offline; by default only with 'checkpoint'."""
    max_seconds: Number | None
    """stop after the round in which the run reaches this duration."""
    epochs: Integer | str | Sequence[float] | Mapping[Any, Any] | Callable[[int], float] | None
    """the number of local epochs per round, or a schedule as for 'lr' (default: 1)."""
    local_steps: Integer | None
    """the optimiser's steps in a round, instead of 'epochs'; a client resumes where it stopped."""
    loss: Any
    """cross-entropy, nll, binary, mse, mae, huber, or your own; the default depends on the task."""
    optimizer: Any
    """sgd, adam, adamw, a class, or {type: sgd, options: {momentum: 0.9}}; by default sgd, and adamw for a
    pretrained model."""
    reset_optimizer: bool | None
    """begin each round with a new optimiser, without momentum; by default, only 'mlp' does that."""
    lr: Number | str | Sequence[float] | Mapping[Any, Any] | Callable[[int], float] | None
    """the learning rate, or a schedule such as {0: 0.1, 20: 0.01} or {type: cosine, options: {start: 0.1,
    warmup: 5}}; by default the model's own rate, such as 0.2 for mlp; for a model without one, 0.05 with
    sgd, and else the optimiser's default."""
    precision: Literal["bf16", "fp16"] | None
    """train with mixed precision; the weights stay in float32."""
    accumulate: Integer | None
    """gradient accumulation: batches per optimiser step."""
    max_grad_norm: Number | None
    """clip the gradients to this norm before each step; for privacy, see 'clip'."""
    fit: str | Callable[..., Any] | None
    """your function for one epoch: fit(model, batches), or with a third 'optimizer'."""
    evaluate: str | Callable[..., Any] | None
    """your function for a test: evaluate(model, batches) returns metrics by name, or (loss, accuracy)."""
    script: FilePath | None
    """a Python file with a loop over federated.rounds; each client runs it."""
    script_args: Sequence[Any] | Array | None
    """the command line of the script."""
    launcher: str | None
    """the command that runs each simulated client's script, such as 'torchrun --nproc-per-node 2'."""
    algorithm: str | Mapping[str, Any] | type | Algorithm | None
    """fedavg, fedprox, scaffold, fednova, fedbn, ditto, fedadam, fedyogi, fedadagrad, fedavgm, a subclass
    of Algorithm, or {type: fedprox, options: {mu: 0.1}}; for trees: histograms or bagging (default:
    fedavg)."""
    merger: str | Mapping[str, Any] | type | None
    """Byzantine-robust aggregation: median, trimmed-mean, krum, a subclass of RobustMerger, or {type: krum,
    options: {f: 2}}."""
    updates: Any
    """compress or protect updates: small, tiny, a step such as int8 or secure-sum, or a list of them."""
    downloads: Any
    """compress the model's change on its way to the clients: small, tiny, a step such as int8, or a list of
    them."""
    epsilon: Number | None
    """the run's differential privacy budget."""
    of: Literal["clients", "records"] | None
    """what 'epsilon' protects: clients (client-level DP) or records (record-level DP, DP-SGD) (default:
    clients)."""
    delta: Number | None
    """the probability that 'epsilon' does not hold (default: 1e-05)."""
    clip: Number | None
    """the largest norm of an update, or of a record's gradient; with 'epsilon', 1 by default."""
    metric: str | None
    """the metric that chooses the model, such as f1; by default accuracy or loss."""
    metric_mode: Literal["min", "max"] | None
    """min if low values of your own 'metric' are better, and max if high ones are."""
    scores: Sequence[str] | Array | None
    """additional metrics to report, such as f1 and auc."""
    patience: Integer | None
    """stop early after this many validations without improvement."""
    validate_every: Integer | None
    """the number of rounds between validations; the last round is always validated (default: 1)."""
    device: str | TorchDevice | None
    """the torch device, such as cuda or auto; by default, a simulation uses your module's device."""
    workers: Integer | Literal["auto"] | None
    """the number of processes that share the clients; 'auto' chooses it from the cores, the clients in a
    round, the memory and the GPUs (default: 1)."""
    stack: Integer | None
    """the number of clients whose small torch models train as one computation; the result differs by
    rounding (default: 1)."""
    separate_actors: bool | None
    """make each simulated client an actor, which is slower (default: False)."""
    track: str | None
    """a tracker for the run: mlflow, tensorboard or wandb."""
    checkpoint: FilePath | None
    """a folder for the state after each round, to resume the run."""
    resume: bool | None
    """continue from 'checkpoint' (default: False)."""
    scale_target: bool | None
    """standardise the target of a regression; default: unless the model is trained or scales itself."""
    architecture: str | Mapping[str, Any] | type[Architecture] | Architecture | None
    """server, hierarchy, async, gossip, local, pooled, a subclass of Architecture, or {type: gossip,
    options: {graph: torus}} (default: server)."""
    baselines: bool | None
    """also test, at each client, a model that it has trained alone, and one trained on all data (default:
    False)."""
    devices: FilePath | Mapping[str, Any] | None
    """the simulated device of all clients, such as phone or {up_mbps: 5}; patterns of actors with their
    devices; or a YAML file with such patterns."""
    clock: Literal["real", "virtual"] | None
    """with 'virtual', waiting takes no real time, and the same seed gives the same run (default: real)."""
    seeded_noise: bool | None
    """with the virtual clock: DP noise follows the seed, and so protects nothing (default: False)."""
    max_busy_s: Number | None
    """with the virtual clock: the CPU time limit of one training task; by default 600 s."""
    test_only: bool | None
    """test the model of 'start_from' on all rows of the data, without training it."""
    seed: Integer | None
    """the random seed of the run (default: 0)."""
    target: Any
    """the column or field to predict, or a list of them; false for none."""
    task: Literal["classification", "regression", "multilabel", "text"] | None
    """classification, regression, multilabel or text."""
    classes: Sequence[Any] | Array | None
    """the names of all classes, in the order of their numbers; of two, the last is positive."""
    by: Any
    """the column, array or key of an .npz file that assigns each sample to a client, or 'folder' or
    'file'."""
    test: Any
    """the test set: a fraction of the samples, or a path (default: 0.2)."""
    validation: Any
    """the validation set, which selects the model: a fraction of the samples, or a path (default: 0.1)."""
    group: str | Sequence[Any] | Array | None
    """a column such as the patient, an array, or a key of an .npz file; samples with the same value stay in
    one split."""
    time_column: str | None
    """a column of dates or numbers; the latest rows form the test set."""
    window: Integer | None
    """the number of consecutive rows in a sample; with it, a table is a time series."""
    horizon: Integer | None
    """the number of rows after a window whose target is forecast."""
    stride: Integer | None
    """the number of rows between the starts of two windows; by default 1."""
    series: str | None
    """the column that names each row's series, or 'file'; each series is split in time."""
    resample: str | Number | None
    """the step of a regular grid for each series, such as 15min or 1h; a number if the times are
    numbers."""
    latest: Integer | None
    """the number of latest readings of each series that are used; 0 for all."""
    reconstruct: bool | None
    """learn to reconstruct a table's rows or windows; the default with 'target: false'."""
    anomalies: str | None
    """a column that marks known anomalies with 1; it is never an input, and the test reports the AUC."""
    anomaly_quantile: Number | None
    """the quantile of a client's validation scores above which it flags an anomaly; by default 0.99."""
    threshold_without_anomalies: bool | None
    """measure the threshold without the samples that contain a row which 'anomalies' marks; on by
    default."""
    calibrate: Literal["client", "series"] | None
    """whether each client or each series has its own scales and anomaly threshold; by default each series,
    or each client without 'series' or with 'group'."""
    schema: Mapping[str, Any] | None
    """the classes, columns and scaling that all clients use."""
    columns: Sequence[Any] | Array | None
    """the columns or fields that the model gets; by default all others."""
    ignore: Sequence[str] | Array | None
    """columns to ignore."""
    types: Mapping[str, Any] | None
    """number, date, category or a list of categories, by column."""
    rename: Mapping[Any, Any] | None
    """new names of columns and values, as in {Gender: Sex, Sex: {female: F}}."""
    text: str | Sequence[str] | Array | None
    """the column with texts or messages; for a prompt with answers, also a list of columns."""
    files: str | None
    """the column with the names of image files."""
    header: Integer | None
    """the line with the column names, counted from 1; 0 for none."""
    delimiter: str | None
    """the character between the cells of a row."""
    decimal: str | None
    """the decimal separator: '.' or ','."""
    dates: str | None
    """day-first or month-first, for dates such as 01/02/2024."""
    encoding: str | None
    """the encoding of text files that are not UTF-8, such as cp1252 or utf-16."""
    bad_lines: str | None
    """skip leaves out the torn lines of a text table; by default, they are an error."""
    missing: Sequence[Any] | Array | None
    """additional markers of a missing value, such as -999."""
    valid: Mapping[str, Any] | None
    """the valid range by column, as in {temp: [-40, 125]}; other values are treated as missing. Its flag is
    --valid-ranges."""
    sheet: str | None
    """the sheet of an Excel workbook."""
    size: Integer | None
    """the width and height to which images are scaled, in pixels (default: 32)."""
    grey: bool | None
    """read images with one channel instead of three (default: False)."""
    pixel_range: Sequence[Number] | Array | None
    """the values of black and white, for images with over 8 bits."""
    scale_pixels: bool | None
    """false leaves pixels from 0 to 255, for a model that scales them itself; by default 0 to 1."""
    keep: bool | None
    """keep up to 256 MB of scaled images in memory (default: True)."""
    raw: bool | None
    """pass on a dataset's batches as they are, without any preprocessing."""
    ignore_index: Integer | None
    """the label to ignore; by default the loss function's ignore_index."""
    reader: str | Callable[..., Any] | None
    """your class or function that gets each path of the data, and returns a dataset, a loader, arrays, or a
    pair of them for training and testing."""
    loader_workers: Integer | None
    """the number of processes that read a dataset or images for a client; by default its loader's
    num_workers."""
    reread_streams: bool | None
    """false trains on the stored copy of each stream; by default, each epoch checks it for changes."""
    batch_size: Integer | None
    """the number of samples in a batch (default: 32)."""
    shuffle: bool | None
    """reshuffle the samples in each epoch (default: True)."""
    drop_last: bool | None
    """drop the last batch of an epoch if it is incomplete (default: False)."""
    prefetch: Integer | None
    """the number of batches that a thread reads ahead (default: 0)."""
    augment: Sequence[Any] | Array | None
    """torchvision transforms for the training set."""
    transforms: Any
    """torchvision transforms: one list for all splits, or one per split."""
    clients: Integer | None
    """the number of clients among which the samples are divided."""
    alpha: Number | None
    """the Dirichlet parameter for non-IID clients; with 0.1, each has few classes."""
    classes_per_client: Integer | None
    """the number of classes that each client has."""
    sizes: Any
    """unequal sizes: a weight for each client, or their spread, such as 1.0."""
    division: Any
    """your own way to divide the samples: a subclass of Division."""
    normalize: bool | None
    """scale inputs to mean 0 and standard deviation 1; default for tables."""
    channel_axis: Integer | None
    """the axis whose entries 'normalize' scales separately; 1 if the channels come first, and -1 for arrays
    such as (samples, steps, sensors)."""


class StatisticsKeywords(TypedDict, total=False):
    """The options of `federated.statistics`. None selects the default."""

    min_count: Integer | None
    """groups with fewer rows are hidden (default: 5)."""
    bins: Integer | None
    """the approximate number of bins in a histogram (default: 12)."""
    quantiles: Sequence[Number] | Array | None
    """the quantiles of each column (default: (0.05, 0.25, 0.5, 0.75, 0.95))."""
    ranges: Mapping[str, Sequence[Number] | Array] | None
    """the ranges of histograms by column, such as {age: [0, 100]}; others are found from counts."""
    epsilon: Number | None
    """the privacy budget for record-level DP, which adds noise to all figures."""
    delta: Number | None
    """the probability with which the guarantee of epsilon may fail (default: 1e-05)."""
    each: bool | None
    """show each simulated client's figures; the default, except in secure sums."""
    extremes: bool | None
    """show the minimum and maximum of each simulated client."""
    updates: Any
    """secure-sum, which hides each client's contribution to the sums."""
    workers: Integer | Literal["auto"] | None
    """the number of processes that share the clients; 'auto' chooses it from the cores, the clients in a
    round, the memory and the GPUs (default: 1)."""
    seed: Integer | None
    """the random seed of the run (default: 0)."""
    target: Any
    """the column by which 'alpha' divides the rows."""
    task: Literal["classification", "regression", "multilabel", "text"] | None
    """classification, regression, multilabel or text."""
    classes: Sequence[Any] | Array | None
    """the names of all classes, in the order of their numbers; of two, the last is positive."""
    by: Any
    """the column, array or key of an .npz file that assigns each sample to a client, or 'folder' or
    'file'."""
    columns: Sequence[Any] | Array | None
    """the columns to describe; by default all but texts and identifiers."""
    ignore: Sequence[str] | Array | None
    """columns to ignore."""
    types: Mapping[str, Any] | None
    """number, date, category or a list of categories, by column."""
    rename: Mapping[Any, Any] | None
    """new names of columns and values, as in {Gender: Sex, Sex: {female: F}}."""
    header: Integer | None
    """the line with the column names, counted from 1; 0 for none."""
    delimiter: str | None
    """the character between the cells of a row."""
    decimal: str | None
    """the decimal separator: '.' or ','."""
    dates: str | None
    """day-first or month-first, for dates such as 01/02/2024."""
    encoding: str | None
    """the encoding of text files that are not UTF-8, such as cp1252 or utf-16."""
    bad_lines: str | None
    """skip leaves out the torn lines of a text table; by default, they are an error."""
    missing: Sequence[Any] | Array | None
    """additional markers of a missing value, such as -999."""
    valid: Mapping[str, Any] | None
    """the valid range by column, as in {temp: [-40, 125]}; other values are treated as missing. Its flag is
    --valid-ranges."""
    sheet: str | None
    """the sheet of an Excel workbook."""
    reader: str | Callable[..., Any] | None
    """your class or function that gets each path of the data, and returns a dataset, a loader, arrays, or a
    pair of them for training and testing."""
    clients: Integer | None
    """the number of clients among which the samples are divided."""
    alpha: Number | None
    """the Dirichlet parameter for non-IID clients; with 0.1, each has few classes."""
    classes_per_client: Integer | None
    """the number of classes that each client has."""
    sizes: Any
    """unequal sizes: a weight for each client, or their spread, such as 1.0."""
    division: Any
    """your own way to divide the samples: a subclass of Division."""
