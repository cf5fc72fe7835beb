"""The daemon's side of the plugin for netavark, Podman's network backend.

``protocol`` and ``networks`` translate the plugin's calls. ``files`` installs the plugin, and writes a Podman
network definition for each tulle network. Addresses always come from tulle, never from Podman's IPAM.
"""
