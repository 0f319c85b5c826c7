# The sites as peers, without a server: `roleml submit gossip.yaml --watch`. Peers show each other their
# models, so sites with the safe rules of clinic.yaml refuse this run.
federated:
  model: mlp
  data: patients
  target: diagnosis
  rounds: 10
  architecture: gossip
  baselines: true
