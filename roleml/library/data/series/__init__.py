"""Tables as time series: their order, their splits and their windows; and learning without labels."""
