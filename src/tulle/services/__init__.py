"""Import paths that the manual of version 0.6 used. The code is in ``tulle.core``; new code imports that."""
