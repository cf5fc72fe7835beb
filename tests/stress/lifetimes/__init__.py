"""Real daemons whose hours last seconds: ``scripts/stress lifetimes``."""
