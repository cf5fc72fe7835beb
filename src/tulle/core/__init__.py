"""What the daemon does for containers: their connections, addresses, names and networks."""
