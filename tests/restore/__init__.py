"""Scheduled backups and point-in-time recovery."""
