"""The code on a user's machine: it packs, submits, watches and fetches runs."""
