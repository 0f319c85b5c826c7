# A client with the name of its machine: `roleml run client.yaml --name 'client-{host}'`.
name: client
relationships:
  server: [server/registration]
roles:
  trainer:
    class: federation.RatingTrainer
    callers: server
    impl:
      model:
        class: roleml.library.models.MLPClassifierModel
        constructor_args: {hidden: [64], lr: 0.2, seed: 1}
      dataset:
        constructor: roleml.library.data.DatasetViewFactory
        constructor_args:
          dataset: {type: federation.LocalDigits, options: {samples: 150}}
          combiner: roleml.library.data.combine
          sampler: {type: random-oneoff, options: {seed: 1}}
          batch_size: 16
  # This role is the last one, since the server calls the registered trainer at once.
  registration:
    class: roleml.library.initiator.ClientInitiator
