"""``python -m tulle.daemon``: what ``tulle daemon run`` starts."""

import gc
import os

if __name__ == "__main__":
    gc.disable()  # until all is imported: imports leave no garbage, and looking for it takes long
    from tulle.daemon.main import main

    os._exit(main())  # all is closed and flushed; freeing the modules would delay a restart by 0.1 s
