"""Real applications in containers: ``make test-applications``.

To add a clustered server, add its package to ``image.PACKAGES`` and a class to ``servers``.
"""
