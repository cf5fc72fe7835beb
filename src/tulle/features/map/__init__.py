"""``tulle map``: a web page that shows hosts, paths and containers.

This package also builds the rows of ``tulle host ls`` and ``tulle container ls`` from the same data. It
changes nothing, and reads this host's report, gossip, and what other hosts report about themselves by RPC
(``features/cluster_view``). Other hosts are queried only while a page or a command needs them.
"""
