"""Reads the application's code for `replog.node.code_version`, without importing or running it."""
