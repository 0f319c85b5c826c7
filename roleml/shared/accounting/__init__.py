"""The values and rules of accounting, without I/O. `roleml.messaging.account` applies them to messages."""
