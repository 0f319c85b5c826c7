# Three sites, each with a third of the digits: `roleml simulate study.yaml`, or `roleml submit study.yaml`.
profiles: [{name: server}, {name: client, count: 3}]
roles:
  client.*:
    trainer:
      class: epoch
      callers: server
      impl:
        model: &model {class: mlp, constructor_args: {hidden: [64], lr: 0.2}}
        dataset: {constructor: digits, constructor_args: {client: '$c[0-2]', clients: 3}}
  server:
    client-selector: random-selector
    configurator: configurator
    aggregator: {class: weighted-aggregator, impl: {merger: {class: weighted-average}}}
    coordinator:
      class: coordinator
      callers: []
      options: {rounds: 50, clients: 1.0}
      impl:
        model: *model
        dataset: {constructor: digits, constructor_args: {part: test}}
relationship_rules:
  server: {client: client.*/trainer}
  conductor: {coordinator: server}
experiment:
  commands: [call coordinator run]
fleet: {labels: [compose]}
