"""The variant ``furnished``: one host has other software on it, and is compared with a twin without tulle."""
