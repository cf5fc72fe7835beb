"""Takes hosts out as backends and gateways, for maintenance: ``tulle drain``.

A drain is a setting of the cluster, so all hosts store it, and it outlasts the daemon of the drained host.
This package only adds and removes these settings. DNS and published ports apply them through
``Directory.preferred``, gateways in ``gateways/failover.py``. A drain never closes a connection, and never
takes out the last backend or gateway.
"""
