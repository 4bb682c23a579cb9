"""Decides when messages are received, handled and given back."""
