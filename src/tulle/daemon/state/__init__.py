"""Loads the state file at startup: this host's identity, its saved peers, and all other records.

Options that contradict the saved state are refused. A damaged record does not prevent the start: it is set
aside and reported.
"""
