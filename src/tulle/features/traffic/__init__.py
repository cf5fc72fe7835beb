"""Traffic statistics for ``tulle top``, the map and the metrics.

They come from the counters of the data path, and are kept only in memory. Other hosts are queried by RPC.
"""
