"""The code that enforces a site's rules. To audit it, read the files in this order:

1. `rules` and `settings` read the owner's file.
2. `policy` judges a run without importing anything that it names. It asks `trust` whether the run's code may
   run, `proposal` what the run would do, and `enforcement` whether the rules allow that.
3. `site_record` keeps the owner's decisions, and `keyring` her consent to the keys of other sites.
4. During a run, `budget` charges the noise. The library's readers and trainers keep the limits that
   `enforcement.floors_for` gives them: see `roleml.library.floors`.
5. `censor`, `tracebacks` and `description` decide which texts leave the site.

The rule `sandbox` is in `roleml.hub.execution.sandbox`.

`placement.py` finds the sites that do not fit their places in an architecture, and `name_lists.py` keeps long
lists of names from being parsed.
"""
