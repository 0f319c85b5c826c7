"""The messages, files and texts that sites, the hub and its users all know."""
