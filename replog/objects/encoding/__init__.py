"""How values are encoded, and the portable description of their types."""
