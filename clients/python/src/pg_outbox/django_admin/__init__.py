"""A page for Django's admin, with the failing and parked messages. Add this package to INSTALLED_APPS."""
