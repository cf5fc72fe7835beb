"""Reports the daemon's options and settings that are not in effect."""

from tulle.config.option_files import FILES, unreadable_files
from tulle.config.options import LaunchOptions
from tulle.resources.unapplied import Unapplied

_FILE_REMEDY = "correct the path with `tulle set` (the service has its own /tmp)"
_SETTINGS_REMEDY = "correct it, and run `systemctl restart tulle`"


def unapplied_options(options: LaunchOptions) -> list[Unapplied]:
    """Options whose files cannot be read, and the mistakes that the settings file had at the start."""
    files = [
        Unapplied(f"--{flag.replace('_', '-')}", f"is not usable: {reason}", _FILE_REMEDY)
        for flag, reason in unreadable_files(options, FILES).items()
    ]
    settings = [
        Unapplied("the settings file", f"has a mistake: {problem}", _SETTINGS_REMEDY)
        for problem in options.settings_problems
    ]
    return files + settings
