"""The app's own error."""


class InvalidRequestError(Exception):
    """The request was rejected before anything was done. The message is for the customer."""
