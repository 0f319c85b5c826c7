# The client in Python. Without hidden layers, its model is the softmax regression of trainer.js.
name: python
roles:
  trainer:
    class: roleml.library.trainers.EpochTrainer
    impl:
      model:
        class: roleml.library.models.MLPClassifierModel
        constructor_args: {hidden: []}
      dataset:
        constructor: roleml.library.data.DatasetViewFactory
        constructor_args:
          dataset:
            type: roleml.library.data.DigitsDataset
            options: {client: 0, clients: 3, alpha: 1.0}
          combiner: roleml.library.data.combine
          batch_size: 16
