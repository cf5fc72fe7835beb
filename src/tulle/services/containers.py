"""The released import path of ``tulle.core.containers``."""

from tulle.core.containers import Containers

__all__ = ["Containers"]
