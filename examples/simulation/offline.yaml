# A simulated week of 100 phones that are offline 80% of the time. A training takes one to two hours.
federated:
  model: mlp
  model_args: {hidden: [16]}
  data: digits
  clients: 100
  epochs: 5
  lr: 0.3
  rounds: 10000
  max_seconds: 604800
  clock: virtual
  devices:
    profile: phone
    seconds_per_sample: 60
    speed: [0.5, 1]
    mean_on_s: 14400
    mean_off_s: 57600
    random_start: true
    outages: visible
