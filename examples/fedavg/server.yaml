# The four roles of the server.
client-selector:
  class: roleml.library.federated.ClientSelector
configurator:
  class: roleml.library.federated.ClientConfigurator
  options: {num_epochs: 1}
aggregator:
  class: roleml.library.federated.CollectiveAggregator
  impl:
    merger: {class: roleml.library.mergers.ArrayDictAverager}
coordinator:
  class: roleml.library.federated.FLCoordinator
  callers: []  # only the server itself and its managers
  impl:
    model: !include ../digits.yaml model
    dataset: !include ../digits.yaml test
