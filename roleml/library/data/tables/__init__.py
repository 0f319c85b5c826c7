"""Tables: from the bytes of a file to columns of numbers, dates, categories and texts.

- `reader.py` has the stages from files to a source, and `formats.py` lists the file formats.
- `logs.py` applies the options `bad_lines` and `latest`. `sparse_columns.py` has a site's rule for them.
- `outliers.py` finds faulty readings, and `valid_ranges.py` applies the option `valid`. Sites report such
  columns with the final test, in a term of `library/secure/means.py`.
"""
