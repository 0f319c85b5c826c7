"""Labels, and the assignment of samples to parts and clients.

`parts.py` decides a row's split, with `holdout.py` for groups and times. `targets.py` guesses the task of
integer labels, and `experiments/short_form/looking/task_choice.py` lets the model overrule that guess.
"""
