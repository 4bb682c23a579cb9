"""One attempt at a message or a batch."""
