"""Reads the label ``tulle.hosts``: host names that are separated by commas or spaces, or "*" for all."""


def names_in(label: str) -> list[str]:
    return label.replace(",", " ").split()


def is_listed(host: str, label: str) -> bool:
    """Whether a label lists the host with this name. "h2" also lists h2.example.org."""
    return any(name == "*" or f"{host.lower()}.".startswith(f"{name}.") for name in names_in(label.lower()))
