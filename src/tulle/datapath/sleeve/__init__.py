"""The transport in user space: for NAT, small MTUs, and encrypted connections."""
