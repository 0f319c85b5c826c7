"""The program of a site: `roleml join`."""
