"""Ready-made roles and the things that they work with, one folder for each subject.

Each architecture has a file in `architectures`, and builds its roles from the parts in `rounds`.
"""
