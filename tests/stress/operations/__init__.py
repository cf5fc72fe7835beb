"""Random operator commands and faults on three real Docker hosts: ``scripts/stress operations``.

README.md describes histories, and what is checked.
"""
