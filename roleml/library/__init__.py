"""Ready-made roles and the things that they work with, one folder for each subject.

Each architecture has a folder here, and builds its roles from the parts in `rounds` or `peers`.
"""
