"""The Docker API proxy: containers created through it are attached before their command runs.

It puts the *wait helper*, a small executable, in front of the container's entry point (``create_request``).
The helper connects to the daemon's ``StartGate``, waits until the container is attached, and then executes
the real command. Most other requests are copied unchanged.
"""
