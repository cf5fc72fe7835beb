"""Asks the same questions on an engine's own bridge and on tulle: see ``test_bridge_comparison.py``."""
