"""The second kind of cluster: three Debian systems with the package, at two sites."""
