"""The daemon's status report, and everything that is derived from it.

``schema.Report`` is one snapshot of the daemon's state. As JSON, it is a public format that extends Weave
Net's report. Scripts depend on its keys, so a released key must stay. As in Weave Net, a host's ``name`` is
its peer ID, and ``nick_name`` its host name.

These modules read only the snapshot, and change nothing:

- ``tables``: the output of ``tulle status``.
- ``problems``: the problems that follow from the state.
- ``metrics``: the Prometheus metrics.
- ``gotemplate``: the templates of ``tulle report -f``.
"""
