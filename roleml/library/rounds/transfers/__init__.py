"""The ways in which a model gets to a client: whole, as changes, or not at all if the client has it.

`sent_changes.py` chooses between changes and the whole model, also in a simulation. The client rebuilds the
model in `model_version.py`.
"""
