"""Demo, fault injection and benchmarks. Needs a checkout; not installed with replog.

Start with ``python -m cluster --help``.
"""
