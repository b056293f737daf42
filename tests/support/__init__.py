"""Helpers that the tests of several folders share, and the assignment of tests to CI steps."""
