"""The decisions that come from a checkpoint, a stored model or a survey of the sites.

For real sites, they are a `SampleFormat` from a sample, a stored model or a survey. A resumed run has
`StoredDecisions`, which `resumed_run.py` reads once, before `prepare`.

`stored_split.py` checks that the samples are the same, and imposes the stored schema and split only if
reading gives other ones. Always imposing them would put the split into the configuration of each dataset, and
lose the notes about guesses. Only a run that an earlier release has begun goes through `compat.py`.
"""
