"""Finds out whether one container reaches another one, and if not, where its packets stop.

``facts`` is what hosts tell each other for this, ``diagnosis`` draws the conclusions. The daemon asks the
hosts (``features/trace``) and sends the packets (``host/probes``).
"""
