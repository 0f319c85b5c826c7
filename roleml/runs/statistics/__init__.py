"""The result of a study as a table, a page and files."""
