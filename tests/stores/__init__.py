"""Consul and Kubernetes as the DCS, with real servers and beside Patroni."""
