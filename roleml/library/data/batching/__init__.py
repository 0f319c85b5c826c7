"""The samples of one part or client, and the order of their batches.

`batches.py` has `Share` and `Batches`. `stream_batches.py` has their subclasses for streams that each pass
reads.
"""
