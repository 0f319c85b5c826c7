"""The result of federated statistics as a table, an HTML page and files.

In this package, `study` is the content of `statistics.json`, and `column` is one of its `columns`. `figures`
are a column's statistics for one client or for all, such as `count`, `mean` and the histogram `counts`.
"""
