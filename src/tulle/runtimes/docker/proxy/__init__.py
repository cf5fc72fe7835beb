"""The Docker API proxy: containers created through it are attached before their command runs.

It puts a wait helper in front of the container's command (``create_request``). Most other requests are copied
unchanged.
"""
