"""Finds out what Podman does not tell its plugins: labels, health, renames and killed containers.

It reads Podman's database and storage directly, because ``podman inspect`` would wait for a container that is
being connected. It never writes to Podman's files.
"""
