"""``python -m tulle.daemon``: what ``tulle daemon run`` starts."""

import gc
import sys

if __name__ == "__main__":
    gc.disable()  # until all is imported: imports leave no garbage, and looking for it takes long
    from tulle.daemon.main import main

    sys.exit(main())
