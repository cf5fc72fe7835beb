"""The Docker API proxy: containers created through it are attached before their command runs."""
