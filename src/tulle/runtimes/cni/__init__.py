"""The daemon's side of the CNI plugin (``host/programs/plugin.c``).

``protocol`` translates the plugin's calls. ``files`` installs the plugin, and writes network configurations
only if a user wants them, because runtimes may make them their default.
"""
