"""The bridge, and the veth pairs that connect containers to it.

In this package, a container's *port* is its host-side veth. The veth's alias describes the endpoint, so a new
daemon finds all endpoints in the kernel. Work inside a container's network namespace runs in a new thread.
"""
