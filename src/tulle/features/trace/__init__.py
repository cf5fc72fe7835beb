"""Traces ways between containers: ``tracer`` asks; ``places``, ``probes`` and ``hops`` answer."""
