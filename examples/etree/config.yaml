# E-Tree learning with ten clients. One of them is the root of the tree, and three have leaves.
profiles: [{name: client, count: 10}]
roles:
  client.*:
    trainer:
      <<: !include ../digits.yaml trainer
      callers: client(1|2|3)/aggregator-0
  client(1|2|3):
    aggregator-0:
      class: etree.LayeredCollectiveAggregator
      options: {layer: 0, num_steps: 2}
      impl: &averages
        merger: {class: roleml.library.mergers.ArrayDictAverager}
  client1:
    aggregator-1:
      class: etree.LayeredCollectiveAggregator
      options: {layer: 1}
      impl: *averages
    coordinator:
      class: etree.ELCoordinator
      callers: []
      impl:
        model: !include ../digits.yaml model
        dataset: !include ../digits.yaml test
relationship_rules:
  client1:
    source-1: client(1|2|3)/aggregator-0
    source-0: client(1|4|5)/trainer
    root: client1/aggregator-1
  client2:
    source-0: client(2|6|7|8)/trainer
  client3:
    source-0: client(3|9|10)/trainer
  conductor:
    coordinator: client1
experiment:
  conductor: etree.ELConductor
  commands: [start --num_rounds 10]
