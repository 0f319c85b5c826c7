"""The results of a run: how good its model is, and which model it returns.

`choosing.py` picks one `ResultChoice` before the first round. `personal_results.py` is the server's side of
personal models, and `sampled_evaluation.py` tests with the sites that an open run has drawn.
"""
