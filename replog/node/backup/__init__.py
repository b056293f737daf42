"""A node's part in backups: it exports its snapshot and log, and ships them continuously."""
