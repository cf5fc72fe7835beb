"""The Docker integration: network driver (``plugin``), API proxy (``proxy``), and attached containers.

Each service starts with or without an engine and survives its restarts. Events only trigger a check that asks
Docker for the current state, so lost, late and repeated events do no harm.
"""
