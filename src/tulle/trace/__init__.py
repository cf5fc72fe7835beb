"""The reasoning behind ``tulle trace``: whether one container reaches another, and if not, where its packets
stop.

``facts`` is what hosts report to each other, ``path`` collects the facts about one path, and ``diagnosis``
draws the conclusions. ``external``, ``external_name``, ``missing``, ``recorded`` and ``ambiguity`` handle
ends that are outside the cluster, not running, or ambiguous. The package does no I/O: the daemon queries the
hosts (``features/trace``) and sends the probes (``host/probes``).
"""
