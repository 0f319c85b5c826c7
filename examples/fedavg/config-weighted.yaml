# Version 2: shares of different sizes and labels, with weighted averaging. Clients train longer at first.
profiles: [{name: server}, {name: client, count: 10}]
roles:
  server:
    client-selector: !include server.yaml client-selector
    configurator:
      class: roleml.library.federated.WarmUpClientConfigurator
      options: {selected_rounds_threshold: 2, num_epochs_before: 2, num_epochs_after: 1}
    aggregator:
      class: roleml.library.federated.WeightedCollectiveAggregator
      impl:
        merger: {class: roleml.library.mergers.WeightedArrayDictAverager}
    coordinator: !include server.yaml coordinator
  client.*:
    trainer:
      <<: !include ../digits.yaml skewed
      callers: server
relationship_rules: !include config.yaml relationship_rules
relationship_links: !include config.yaml relationship_links
experiment:
  conductor: fedavg.FedAvgConductor
  commands: [start --num_rounds 20 --select_ratio 0.5]
