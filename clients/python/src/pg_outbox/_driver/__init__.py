"""A connection and its transaction, whichever client has made them."""
