"""Connects containers to networks: ``attachments`` say what each should have, and ``reconcile`` makes it
so."""

from tulle.core.containers.attach import Containers

__all__ = ["Containers"]
