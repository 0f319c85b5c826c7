"""The parts that all web pages share: the report, the statistics, and the pages of `roleml ui`."""
