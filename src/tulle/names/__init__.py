"""DNS service discovery without I/O: the records of all hosts, and the answers to queries.

``nameserver`` is the gossip channel. Each host changes only its own records, and stores a new record before
it announces it. ``resolver`` and ``network_answers`` answer queries from memory, with the names that the
asking container (the *client*) may see. The sockets are in ``host/dns``.

An *entry* is the gossiped form of one DNS record. Names of type ``bytes`` are in DNS wire form
(``hostname.wire_form``).

- Gossip: ``entry``, ``digest``, ``tombstones``, ``entries_before_peer``, ``clock_skew``, ``weave``.
- Look-ups: ``record_table``, ``directory``, ``catalog``, ``readiness``, ``stand_ins``, ``hostname``,
  ``short_names``.
- Answers: ``question``, ``reply``, ``visible``, ``projects``, ``nearest``, ``negative_answers``,
  ``suffixes``.
- Restarts and outages: ``stored_names``, ``unsaved_entries``, ``migration``, ``snapshot``, ``absent_hosts``,
  ``learning``.
"""
