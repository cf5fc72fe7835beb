"""``python -m tulle.daemon``: what ``tulle daemon run`` starts."""

import gc
import os

if __name__ == "__main__":
    gc.disable()  # until the imports are done: they leave no garbage, and collections would slow them
    from tulle.daemon.main import main

    os._exit(main())  # main() has closed and flushed everything; a normal exit delays a restart by 0.1 s
