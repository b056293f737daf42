"""Support for the formats and names of earlier releases."""
