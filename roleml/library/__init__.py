"""Ready-made roles and the things that they work with, one folder for each subject.

Each architecture has a file in `architectures`, and builds its roles from the parts in `rounds`.

- `data/` reads data, and divides them among clients.
- `models/` has the interface of models and the built-in ones. `frameworks/` wraps the user's models.
- `trainers/` and `script_clients/` have a client's half of a round, and `federated/` has the server's roles.
- `algorithms/` has a file for each algorithm. `mergers/` has means, robust means and server optimisers.
- `updates/` makes updates small or private, and `secure/` implements secure aggregation.
- `peers/` has groups of peers without a server.
- `analytics/` computes exact sums over the clients' tables, on which `statistics/` and `trees/` are built.
- `scoring/` computes scores and their intervals, and `external_validation/` tests a finished model.
- `prediction/` loads a trained model and predicts. `export/onnx_file.py` writes it as an ONNX file.
- `conductor/`, `initiator/` and `recorder/` deploy, start and record a run.
- `caveats.py` has the kinds of caveat, and `floors.py` the limits that a site's rules impose.
"""
