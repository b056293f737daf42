"""Runs different versions of an application in one cluster, and migrates its state."""
