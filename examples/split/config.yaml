# Split learning: four clients have the data and the first layers, and a server has the other layers.
profiles: [{name: server}, {name: client, count: 4}]
roles:
  server:
    server:
      class: splitlearning.SplitServer
      impl:
        layers: {class: splitlearning.UpperHalf, constructor_args: {lr: 0.1}}
  client.:
    client:
      class: splitlearning.SplitClient
      impl:
        layers: {class: splitlearning.LowerHalf, constructor_args: {lr: 0.1}}
        dataset:
          constructor: roleml.library.data.DatasetViewFactory
          constructor_args:
            dataset:
              type: roleml.library.data.DigitsDataset
              options: {client: '$c[0-3]', clients: 4}
            combiner: splitlearning.tensors
            sampler: {type: random-oneoff, options: {seed: '$c[100-103]'}}
            batch_size: 16
        dataset_test:
          constructor: roleml.library.data.DatasetViewFactory
          constructor_args:
            dataset:
              type: roleml.library.data.DigitsDataset
              options: {part: test}
            combiner: splitlearning.tensors
            batch_size: 500
relationship_rules:
  client.: {server: server}
  conductor: {client: client.}
deployment_order: [server]
experiment:
  conductor: splitlearning.SplitConductor
  commands: [start --num_rounds 30]
