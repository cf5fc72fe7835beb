"""Plugins that container engines run as programs: CNI."""
