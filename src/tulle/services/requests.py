"""The released import path of ``tulle.core.requests``."""

from tulle.core.requests import AttachRequest, DetachRequest

__all__ = ["AttachRequest", "DetachRequest"]
