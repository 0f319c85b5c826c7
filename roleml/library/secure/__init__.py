"""Sums over clients, of which the server learns the result and no single term.

Bonawitz et al., "Practical Secure Aggregation for Privacy-Preserving Machine Learning", CCS 2017. With many
clients, each one works with some neighbours only: Bell et al., "Secure Single-Server Aggregation with
(Poly)Logarithmic Overhead", CCS 2020.

| phase | each client sends |
|---|---|
| its own task | a `Receipt` with new public keys. It keeps its values |
| `share` | shares of two secrets, encrypted for each neighbour |
| `mask` | its values, plus a mask of its own, plus or minus a mask for each neighbour |
| `confirm` | its signature of the list of clients in the sum, if it has a signing key |
| `unmask` | one share for each neighbour: for its own mask if it is in the sum, else for its other masks |

`client.py` and `server.py` make the decisions, without I/O.
`role.py` and `library/rounds/sums/secure_sums.py` make the calls.
"""

from __future__ import annotations

KEYS = "ROLEML_KEYS"
"""The environment variable with the folder of signing keys. An option could come through the broker."""
THRESHOLD = "ROLEML_THRESHOLD"
"""The environment variable with the least threshold of the sums in which this machine takes part."""
