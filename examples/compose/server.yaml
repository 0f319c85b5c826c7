# The server: it keeps the model, and begins a run when enough clients have registered.
name: server
relationships:
  manager: [/registration]  # this role adds clients to the relationship `client`
roles:
  client-selector: {class: roleml.library.federated.ClientSelector, callers: []}
  configurator:
    class: roleml.library.federated.ClientConfigurator
    callers: []
    options: {num_epochs: 5}
  aggregator:
    class: roleml.library.federated.WeightedCollectiveAggregator
    callers: []
    impl:
      merger: {class: roleml.library.mergers.WeightedArrayDictAverager}
  coordinator:
    class: roleml.library.federated.FLCoordinator
    callers: conductor
    options: {rounds: 50, clients: 1.0, min_clients: 3, at_least: 3}  # any three online clients train
    impl:
      model: !include client.yaml roles.trainer.impl.model
      dataset:
        constructor: roleml.library.data.DatasetViewFactory
        constructor_args:
          dataset:
            type: roleml.library.data.DigitsDataset
            options: {part: test}
          combiner: roleml.library.data.combine
          batch_size: 500
  poor-epochs: {class: federation.PoorEpochs, callers: []}
  registration:
    class: roleml.library.initiator.ServerInitiator
    callers: client.*
    options: {relationship_name: client, min_clients: 3, remove_after_s: 60}  # forget replaced containers
