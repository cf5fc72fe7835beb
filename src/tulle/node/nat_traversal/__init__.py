"""Direct paths: direct paths between peers that cannot connect to each other, arranged over the mesh."""
