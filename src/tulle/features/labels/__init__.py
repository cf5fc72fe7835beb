"""Reports the container labels that no other feature can act on: unknown, unreadable or misplaced ones.

It writes nothing. The feature that owns a label reports what is wrong with its value.
"""
