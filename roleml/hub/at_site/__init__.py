"""The program of a site: `roleml join`.

- `check_in_times.py` decides when the site reports to the hub.
- `model_receiver.py` judges and downloads a delivered model, `model_columns.py` checks its columns, and
  `delivered_models.py` stores it.
"""
