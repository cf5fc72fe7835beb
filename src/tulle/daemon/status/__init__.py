"""Builds the report behind ``tulle status`` and ``tulle report`` from the daemon's state.

Its schema (``report.schema``) is a public format. Features add their own fields in ``Feature.report``.
"""
