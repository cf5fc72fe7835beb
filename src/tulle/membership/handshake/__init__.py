"""The connection protocol between hosts with keys, version 3.

``session`` is one connection. Its ``handshake`` authenticates both hosts, and asks the membership through
``handshake_interface``. ``password_exchange`` proves that a host that is not yet a member knows the password.
"""
