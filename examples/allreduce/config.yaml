# Ring all-reduce: five members in a ring, and a coordinator that synchronises them.
profiles: [{name: member, count: 5}, {name: global}]
roles:
  member.:
    trainer:
      class: roleml.library.trainers.GradientsTrainer
      callers: global
      impl:
        model: &model {class: allreduce.FlatGradientsModel, constructor_args: {num_threads: 1}}
        dataset:
          constructor: roleml.library.data.DatasetViewFactory
          constructor_args:
            dataset:
              type: roleml.library.data.DigitsDataset
              options: {client: '$c[0-4]', clients: 5}
            combiner: allreduce.tensors
            sampler: {type: random-oneoff, options: {seed: '$c[100-104]'}}
            batch_size: 16
    aggregator:
      class: allreduce.AllReduceAggregator
      options:
        client_id: $c[0-4]
        num_clients: 5
        collect_channel: compute-gradients
        apply_update_channel: apply-gradients
        source_relationship: trainer
      impl:
        split_op: {constructor: allreduce.split_gradients}
        recover_op: {constructor: torch.cat}
  global:
    coordinator:
      class: allreduce.AllReduceGlobalCoordinator
      callers: member.
      options: {num_clients: 5}
      impl:
        model: *model
        init_op: {constructor: allreduce.he_initialisation}
        dataset:
          constructor: roleml.library.data.DatasetViewFactory
          constructor_args:
            dataset:
              type: roleml.library.data.DigitsDataset
              options: {part: test}
            combiner: allreduce.tensors
            batch_size: 500
relationship_rules:
  member1: {peer-aggregator: member2/aggregator}
  member2: {peer-aggregator: member3/aggregator}
  member3: {peer-aggregator: member4/aggregator}
  member4: {peer-aggregator: member5/aggregator}
  member5: {peer-aggregator: member1/aggregator}
  global: {aggregator: member., trainer: member.}
  conductor: {coordinator: global}
deployment_order: ['member[1-4]', member5, global]
experiment:
  conductor: allreduce.AllReduceConductor
  commands: [start --num_rounds 100]
