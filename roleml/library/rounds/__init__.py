"""The parts of a round, for any architecture. docs/write-roles/own-server.md builds a server from them.

| part | file |
|---|---|
| `ClientPool` asks clients, and knows who is offline | `pool.py` |
| `LocalTrainer` turns a request into a client's answer | `local_training.py` |
| `Aggregation` begins a `PartialSum`, which checks and adds answers | `aggregation.py`, `partial_sum.py` |
| a sum becomes a model, with the server's noise and optimiser | `server_step.py` |
| a round waits for enough answers | `quorum.py`, `deadline.py`, `late_answers.py` |
| `Cost` adds up the bytes and seconds of the learning | `cost.py` |
| the model is tested, and the run ends | `evaluation.py`, `uncertainty.py`, `stopping.py` |
| all coordinators share the course of a run, and its baselines | `coordinating.py`, `baselines.py` |
"""
