"""The isolation matrix: each kind of client against each address and port, compared with the manual.

``site`` builds the hosts and containers, ``promises`` has the manual's rules, and ``lab.reachability``
sends the probes. ``whole`` is the largest site, and ``connections`` makes the probes of two labs comparable.
"""
