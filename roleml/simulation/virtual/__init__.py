"""A simulation with a virtual clock. It needs a process of its own: see `roleml.virtual`.

::

    the caller's process (`caller.py`)                 the process of the run (`serving.py`)
    checks, folder, trackers, display    == setup ==>  all actors, and the record
                                        <== progress, output, outcome ==
"""
