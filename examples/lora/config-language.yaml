# Three clients, each with texts of its own subject, adapt a language model. Only the adapters are sent.
federated:
  model: HuggingFaceTB/SmolLM2-135M-Instruct
  model_args: {max_tokens: 24}
  data: docstrings.of_one_subject
  clients: 3
  rounds: 2
  lr: 0.002
  batch_size: 4
  device: auto
