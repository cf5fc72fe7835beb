"""Reports the numeric limits that the cluster or this host has reached.

Limits of one port, label or policy are reported by its feature. Caches and queues are not reported.
"""
