"""Random faults of the underlay, under steady traffic over kernel WireGuard."""
