"""DNS in the daemon: registers the names of containers (``names``), tracks which names each container
may resolve (``views``), and starts the server (``server``). Records are stored and gossiped by the node.
"""
