"""Training scripts as clients: `loop` runs within a script, `process` starts it, `roles` use it."""
