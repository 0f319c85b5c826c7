"""A fleet of thousands of devices with the rule `verify_keys: false`."""
