"""One-time steps that remove or convert the kernel objects of earlier versions, one module per version.

The part that replaces an object calls the step when it starts, because the order matters: traffic must not be
interrupted. To end the support for upgrades from a version, delete its module and those calls.
"""
