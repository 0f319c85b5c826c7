"""Training scripts as clients: `loop` runs within a script, `process` makes it a model, `roles` use it."""
