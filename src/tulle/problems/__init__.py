"""The problems that ``tulle status`` reports: their type, and the catalog of their codes."""

from tulle.problems.catalog import Code, Severity
from tulle.problems.problem import Problem, limited

__all__ = ["Code", "Problem", "Severity", "limited"]
