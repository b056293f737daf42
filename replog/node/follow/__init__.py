"""The change feed, for the embedding application and for clients."""
