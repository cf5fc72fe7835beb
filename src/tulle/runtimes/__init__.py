"""The integrations with container runtimes: Docker, Podman (``netavark``, ``podman``) and CNI.

Each translates its runtime's calls into the requests of ``core.containers``. ``docker`` and ``podman`` are
also the only writers of the container inventory. The daemon works without any runtime.
"""
