# Data and models of the examples: the handwritten digits of scikit-learn, and a small neural network.
model: &model
  class: roleml.library.models.MLPClassifierModel
  constructor_args: {hidden: [64], lr: 0.2}

test: &test
  constructor: roleml.library.data.DatasetViewFactory
  constructor_args:
    dataset: {type: roleml.library.data.DigitsDataset, options: {part: test}}
    combiner: roleml.library.data.combine
    batch_size: 500

# one of ten shares in small batches, with a new order in each epoch
share: &share
  constructor: roleml.library.data.DatasetViewFactory
  constructor_args:
    dataset:
      type: roleml.library.data.DigitsDataset
      options: {client: '$c[0-9]', clients: 10}
    combiner: roleml.library.data.combine
    sampler: {type: random-oneoff, options: {seed: '$c[100-109]'}}
    batch_size: 16

trainer:
  class: roleml.library.trainers.EpochTrainer
  impl: {model: *model, dataset: *share, dataset_test: *test}

# a peer, which starts with different weights than the others
peer:
  class: roleml.library.trainers.EpochTrainer
  impl:
    model:
      class: roleml.library.models.MLPClassifierModel
      constructor_args: {hidden: [64], lr: 0.2, seed: '$c[0-9]'}
    dataset: *share
    dataset_test: *test

# the same trainer with shares of different sizes, in which some labels are rare
skewed:
  class: roleml.library.trainers.EpochTrainer
  impl:
    model: *model
    dataset:
      constructor: roleml.library.data.DatasetViewFactory
      constructor_args:
        dataset:
          type: roleml.library.data.DigitsDataset
          options: {client: '$c[0-9]', clients: 10, alpha: 0.5}
        combiner: roleml.library.data.combine
        sampler: {type: random-oneoff, options: {seed: '$c[100-109]'}}
        batch_size: 16
    dataset_test: *test
