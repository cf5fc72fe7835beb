"""The names under which Docker knows tulle's network and IPAM drivers.

The driver is called ``tulle`` on every host, so that one Compose file fits all of them. ``--plugin-name`` is
the name of the shared network, and also a second name of the driver: ``weave`` on a host with Weave Net's
names. Networks that tulle creates always have the driver ``tulle``.
"""

DRIVER = "tulle"


def driver_names(plugin_name: str) -> set[str]:
    return {DRIVER, plugin_name}
