# A hundred clients with 14 images each. Noise in the server's models protects them: see docs/methods/differential-privacy.md.
profiles: [{name: client, count: 100}, {name: server}]
roles:
  client.*:
    trainer:
      class: epoch
      callers: server
      impl:
        model: &model {class: mlp, constructor_args: {hidden: [], lr: 1.0, seed: 1}}
        dataset: {constructor: digits, constructor_args: {client: '$c[0-99]', clients: 100, seed: 0}}
  server:
    client-selector: random-selector
    configurator: {class: configurator, options: {num_epochs: 5}}
    aggregator: {class: aggregator, impl: {merger: average}}
    coordinator:
      class: coordinator
      callers: []
      options:
        rounds: 10
        clients: 1.0
        updates: [delta, {clip: {norm: 1.0}}, {noise: {epsilon: 8}}]
      impl:
        model: *model
        dataset: {constructor: digits, constructor_args: {part: test}}
relationship_rules: {server: {client: client.*/trainer}, conductor: {coordinator: server}}
experiment: {commands: [call coordinator run]}
