"""Ephemeral hosts in the daemon. This package has the kernel's fence, the stored join token, and the status.

The protocol is in ``node.leases``.
"""
