"""The files that outlive the daemon: the state file (``store``), its backup, the host key, and the
``safeguards``, which are security settings that are also kept outside the state directory.
"""
