"""A description of each kind of model, which imports none of their packages. `table.py` lists them."""
