"""One package for each feature that users see: network policy, published ports, gateways, and so on.

Each implements ``core.feature.Feature``, and is listed in ``daemon/features.py``. Features read the container
inventory, but never write it.
"""
