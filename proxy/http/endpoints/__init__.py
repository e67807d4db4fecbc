"""The API's endpoints, from which the routes and the OpenAPI document are generated."""
