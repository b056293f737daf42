"""The command line of ``python -m cluster``, the demo, and the generators of committed files."""
