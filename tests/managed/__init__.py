"""Recovery, membership changes and diagnostics of the managed store."""
