"""Failovers and switchovers while batch jobs, bulk loads and reports are running."""
