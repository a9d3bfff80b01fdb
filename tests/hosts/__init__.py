"""The package and a production cluster on servers with a real systemd."""
