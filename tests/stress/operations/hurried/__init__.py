"""The variant ``hurried``: users who type the obvious commands, and read no warning."""
