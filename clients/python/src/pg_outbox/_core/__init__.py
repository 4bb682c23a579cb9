"""Values and texts. Nothing here uses a connection."""
