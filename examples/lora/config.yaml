# Five clients teach a pretrained encoder the subjects of texts. Only the adapters and the last layer are sent.
federated:
  model: sentence-transformers/all-MiniLM-L6-v2
  model_args: {max_tokens: 24}
  data: docstrings.labelled
  clients: 5
  rounds: 6
  lr: 0.005
  batch_size: 8
  device: auto
