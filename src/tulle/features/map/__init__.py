"""``tulle map``: a web page that shows hosts, paths and containers, and what commands show of other hosts.

It only reads: this host's report, gossip, and the views that other hosts return by RPC. Other hosts are
queried only while a page or a command needs them.
"""
