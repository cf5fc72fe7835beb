"""Advice that depends on how tulle was installed. The Helm chart sets the variable ``INSTALLED_WITH``."""

import os


def _uses_helm() -> bool:
    return os.environ.get("INSTALLED_WITH") == "helm"


def reinstall() -> str:
    """How to restore tulle's objects in the API server."""
    return "run `helm upgrade` for tulle again" if _uses_helm() else "apply tulle's manifest again"


def range_setting() -> str:
    return "the Helm value podRange" if _uses_helm() else "TULLE_IPALLOC_RANGE"


def nat_setting() -> str:
    if _uses_helm():
        return "the Helm value nodesBehindNat=true"
    return "TULLE_NODES_BEHIND_NAT=1 in tulle's DaemonSet"


def cni_settings() -> str:
    return (
        "the Helm values cni.binDir and cni.confDir"
        if _uses_helm()
        else "the CNI directories of the manifest"
    )
