"""Aliases for the names of earlier releases. Every layer may import them."""
