# Sixteen old phones and four slower boards. The virtual clock runs hours of their time in seconds.
federated:
  model: mlp
  data: digits
  clients: 20
  alpha: 0.3
  rounds: 40
  epochs: 5
  clock: virtual
  devices:
    client[1-4]: raspberry-pi-3
    client.*: old-phone
