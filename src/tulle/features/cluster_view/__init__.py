"""What other hosts report about themselves by RPC: their problems, paths and containers.

``tulle status``, the listings and ``tulle map`` show these *views*. Hosts are queried only while a command or
a page needs them.
"""
