"""Tests of the manual, the README and the examples."""
