"""The code that enforces a site's rules."""
