"""The HTTP layer: connections, routing, endpoints and the API documentation."""
