"""Installs and upgrades tulle on other hosts over SSH (``tulle host add`` and ``tulle host upgrade``).

``deb`` rebuilds the Debian package from the installed files, so the other host downloads nothing, and ``rpm``
converts it. ``package`` chooses the file for a host.

``ssh`` runs scripts there as root, using the functions in ``on_host.sh``. ``survey`` inspects a host first;
``adding`` and ``upgrading`` have the steps. A failed addition is undone, even if the connection breaks
(``workplace``). Secrets travel on standard input, never in process arguments.

Before an upgrade, ``checking`` runs the new package's ``checks``, which list who would lose access.
"""
