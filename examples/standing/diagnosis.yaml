# A training on the invented patients that only the sites have: `roleml submit diagnosis.yaml --watch`.
federated:
  model: mlp
  data: patients
  target: diagnosis
  rounds: 10
  updates: secure-sum
