"""The daemon's status report, and everything that is derived from it.

``schema.Report`` is one snapshot, and a public JSON format that extends Weave Net's report. The output of
``tulle status`` (``tables``), the list of problems (``problems``), the Prometheus metrics (``metrics``) and
``tulle report -f`` (``gotemplate``) read only this snapshot and change nothing. Scripts depend on the
released keys, so these must stay. As in Weave Net, a host's ``name`` is its peer ID, and ``nick_name`` its
host name.
"""
