"""The upgrade checks: who would lose access if this release replaced the daemon that runs on this host.

An installed release cannot know what its successor changes. So these checks are the new release's code, and
run from the unpacked package before it is installed (``deploy/checking.py``). They change nothing.

Each check reads a ``RunningHost``, and yields a ``Finding`` for each loss of access. It evaluates the host's
settings with the functions that the new daemon will use. ``all_checks`` lists the checks, which describe the
step from the previous release: replace them after each release.
"""
