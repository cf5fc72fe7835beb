"""Processes, users, files and systemd: what the daemon needs from the operating system besides networking."""
