# The server has only roles of the library. It does not know the languages of its clients.
name: server
relationships:
  client: [python/trainer, node1/trainer, node2/trainer]
roles:
  client-selector: roleml.library.federated.ClientSelector
  configurator:
    class: roleml.library.federated.ClientConfigurator
    options: {num_epochs: 2, lr: 0.3}
  aggregator:
    class: roleml.library.federated.WeightedCollectiveAggregator
    impl:
      merger: {class: roleml.library.mergers.WeightedArrayDictAverager}
  coordinator:
    class: roleml.library.federated.FLCoordinator
    options: {rounds: 10, clients: 1.0, min_clients: 3, wait_for_lost: true}
    impl:
      model: !include client.yaml roles.trainer.impl.model
      dataset: !include ../digits.yaml test
