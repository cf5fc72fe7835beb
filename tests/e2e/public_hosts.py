"""Hosts with public addresses."""

PUBLIC, OTHER_PUBLIC = "192.88.99.1", "192.88.99.2"
"""These exist only in the lab's namespaces."""
