"""DNS in the daemon: writes the names of containers (``container_names``) and those that requests ask for
(``names``), tracks which names each container may resolve (``views``), and starts the server (``server``).
Records are stored and gossiped by the node.
"""
