"""Property tests: no change of the application's code alters an acknowledged history."""
