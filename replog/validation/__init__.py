"""Input validation: arguments of the public API, settings and command-line values."""
