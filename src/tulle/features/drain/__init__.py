"""Host draining for maintenance (``tulle drain``): new connections avoid a host's backends and gateways.

A drain is a cluster setting, so it is gossiped, stored by all hosts, and outlasts the daemon of the drained
host. This package only adds and removes these settings. DNS and published ports apply them through
``Directory.preferred``, egress gateways in ``gateways/failover.py``. A drain never closes a connection, and
the last backend or gateway stays in use.
"""
