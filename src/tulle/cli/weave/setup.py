"""The command ``weave setup``, with which Weave Net pulls its images."""

import click

from tulle.cli.session import note


@click.command()
def setup() -> None:
    """Do nothing: there are no images to pull."""
    note("nothing needs to be set up before `launch`")
