# The run that all methods of compare.py have in common. `roleml simulate` and `roleml sweep` take it too.
federated:
  model: networks.MLP
  data: mnist
  clients: 10
  alpha: 0.3
  per_round: 5
  rounds: 20
  batch_size: 32
  reset_optimizer: true  # no momentum from earlier rounds, as in the rivals' own code
