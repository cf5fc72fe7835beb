"""Weave Net's protocol, version 2.

``session`` is the protocol of one connection, ``sealing`` its encryption, ``control_messages`` its messages.
``message_stream`` frames the messages, and ``packing`` compresses them. ``gob`` is the encoding of their
contents, and ``topology`` the payload of the topology channel. The encodings of the other channels are in
``tulle.ipam.weave`` and ``tulle.names.weave``.
"""
