"""Tests of the project itself: its CI, its release workflow and its version number."""
