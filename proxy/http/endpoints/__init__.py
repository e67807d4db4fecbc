"""The calls of the API, from which the routes and the OpenAPI document are made."""
