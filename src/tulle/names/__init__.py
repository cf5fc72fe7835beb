"""DNS service discovery without I/O: the records of all hosts, and the answers to queries.

``nameserver`` is the gossip channel. It stores this host's records before it announces them, and each host
changes only its own records. ``resolver`` and ``network_answers`` answer from memory, with the names that the
asking container may see. The sockets are in ``host/dns``.

- Gossip: ``entry``, ``digest``, ``tombstones``, ``entries_before_peer``, ``clock_skew``, ``weave``.
- Look-ups: ``record_table``, ``directory``, ``catalog``, ``readiness``, ``stand_ins``, ``hostname``,
  ``short_names``.
- Answers: ``question``, ``reply``, ``visible``, ``projects``, ``nearest``, ``negative_answers``,
  ``suffixes``.
- Restarts and outages: ``stored_names``, ``unsaved_entries``, ``migration``, ``snapshot``, ``absent_hosts``,
  ``learning``.
"""
