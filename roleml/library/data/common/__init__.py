"""The parts that all readers share: the options, the schema, `Source`, and the worker processes.

The methods in `source.py` serve arrays and image files. Other sources override them:

- `library/data/tables/table_source.py` for tables;
- `library/data/image_files/image_source.py` for images that a table lists;
- `library/data/in_python/item_sources.py` for the items of datasets and streams, as pairs or raw.
"""
