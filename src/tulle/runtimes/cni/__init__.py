"""The daemon's side of the CNI plugin (``host/programs/plugin.c``).

``protocol`` translates the plugin's calls. ``files`` installs the plugin and the network configurations. It
writes the configurations only on a user's request, because a runtime may make one its default network.
"""
