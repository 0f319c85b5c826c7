"""The clients of a round: who is there, and what they have answered.

`answers.py` decides whether a round waits for a lost client. `rotation.py` draws and releases the sites of an
open run.
"""
