# Federated averaging with 500 clients. A tenth of them train in each round. Each has images of 2 or 3 digits.
profiles: [{name: server}, {name: client, count: 500}]
roles:
  server:
    client-selector: !include ../fedavg/server.yaml client-selector
    configurator:
      class: roleml.library.federated.ClientConfigurator
      options: {num_epochs: 3}
    aggregator: !include ../fedavg/server.yaml aggregator
    coordinator:
      class: roleml.library.federated.FLCoordinator
      callers: []
      impl:
        model: &model
          class: roleml.library.models.MLPClassifierModel
          constructor_args: {hidden: [64], lr: 0.5, seed: 0}
        dataset: !include ../digits.yaml test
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
              type: roleml.library.data.DigitsDataset
              options: {client: '$c[0-499]', clients: 500}
            combiner: roleml.library.data.combine
            sampler: {type: random-oneoff, options: {seed: '$c[1000-1499]'}}
            batch_size: 16
relationship_rules:
  server: {trainer: client.*}
  conductor: {coordinator: server}
relationship_links:
  server: {client: trainer}
experiment:
  conductor: manyclients.ManyClientsConductor
  commands: [start --num_rounds 50 --select_ratio 0.1]
