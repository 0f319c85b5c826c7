"""The pages of `roleml ui`, for a hub's users and for a site's owner.

`model_history.py` lists the runs of each delivered model.
"""
