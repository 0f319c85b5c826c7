# Ten clients with images of a few digits each. The option `algorithm` chooses how the server deals with this.
profiles: [{name: server}, {name: client, count: 10}]
roles:
  server:
    client-selector: {class: roleml.library.federated.ClientSelector}
    configurator:
      class: roleml.library.federated.ClientConfigurator
      options: {num_epochs: 5}
    aggregator:
      class: roleml.library.federated.WeightedCollectiveAggregator
      impl:
        merger: {class: roleml.library.mergers.WeightedTorchStateDictAverager}
    coordinator:
      class: roleml.library.federated.FLCoordinator
      callers: []
      options:
        algorithm: scaffold
        clients: 0.5
        evaluate_every: 1
      impl:
        model: &model
          class: drift.SmallCNN
          constructor_args: {seed: 0, num_threads: 1}
        dataset:
          constructor: roleml.library.data.DatasetViewFactory
          constructor_args:
            dataset:
              type: &images roleml.library.data.MNIST5kDataset
              options: {part: test, as_images: true}
            combiner: &combine roleml.library.data.combine
            batch_size: 500
  client.*:
    trainer:
      class: roleml.library.trainers.EpochTrainer
      callers: server
      impl:
        model: *model
        dataset:
          constructor: roleml.library.data.DatasetViewFactory
          constructor_args:
            dataset:
              type: *images
              options: {part: train, client: '$c[0-9]', clients: 10, alpha: 0.1, seed: 0, as_images: true}
            combiner: *combine
            sampler: {type: random-oneoff, options: {seed: '$c[100-109]'}}
            batch_size: 32
        dataset_test:
          constructor: roleml.library.data.DatasetViewFactory
          constructor_args:
            dataset:
              type: *images
              options: {part: test, client: '$c[0-9]', clients: 10, alpha: 0.1, seed: 0, as_images: true}
            combiner: *combine
            batch_size: 500
relationship_rules:
  server: {trainer: client.*}
  conductor: {coordinator: server}
relationship_links:
  server: {client: trainer}
experiment:
  conductor: drift.DriftConductor
  commands: [start --num_rounds 20]
