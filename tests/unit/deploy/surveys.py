"""A package, and the survey of a host that can install it."""

from pathlib import Path

from tulle.deploy.package import Package
from tulle.deploy.survey import Survey

PACKAGE = Package(Path("tulle.deb"), "0.5", "amd64", "2.34")
GOOD = Survey("x86_64", "2.36", True, "", "", False, False, "192.0.2.1", None)
