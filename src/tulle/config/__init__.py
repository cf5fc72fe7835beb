"""The daemon's options: parsing, validation and defaults.

``options.parse_options`` turns flags, which are text, into one immutable ``LaunchOptions``. The CLI and the
daemon share this code, so the CLI rejects the same invalid values as the daemon. The flags' names and help
texts are in ``tulle.cli.flags``. This package identifies a flag by its *field* in ``LaunchOptions``:
``dns_ttl`` for ``--dns-ttl``.
"""
