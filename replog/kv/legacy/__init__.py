"""The frozen encodings and rules of earlier formats of the key-value store."""
