"""Response bodies: resources, outcomes and status. Pure."""
