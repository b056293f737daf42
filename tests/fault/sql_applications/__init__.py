"""Unchanged SQLAlchemy applications. Each takes its database from the variable `DATABASE_URL`."""
