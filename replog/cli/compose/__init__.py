"""`replog compose`."""
