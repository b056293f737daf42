"""A node as a process, and local clusters of such processes.

Internal: not part of the public API.
"""
