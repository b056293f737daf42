"""Safe output of untrusted text: escaping, and loggers that escape and rate-limit."""
