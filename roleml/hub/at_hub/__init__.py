"""The program of the hub, `roleml hub`, and its queue of runs.

- `role.py` declares the channels, and passes each call to a file such as `site_requests.py` or
  `run_requests.py`. They share `hub_state.py`, which `bookkeeper.py` advances and stores.
- `invitations.py` writes a site's file, `key_directory.py` passes on the sites' keys, and `consent.py`
  chooses sites whose keys fit.
- `schedule.py` records the events of runs, and `rosters.py` sorts each run's sites. `dispatcher.py` starts
  runs, `live_places.py` gives up and replaces the sites of live runs, and `endings.py` ends runs.
- `audience.py` chooses the sites and users who get a notice.
- `site_pool.py` decides which sites an open run can use.
- `holding_back.py` judges a new model's test, and `replacements.py` the models that it would replace. For
  that test, `hub/at_user/comparison.py` adds the model in use to the submission,
  `library/prediction/model_in_use.py` tests it at a site, and `library/scoring/paired.py` computes the
  interval.
- `deliveries.py` offers models to the sites, and knows which one is in use. `site_table.py` stores the
  receipts.
- `site_history.py` keeps each site's models, training and failures.
"""
