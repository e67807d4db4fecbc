"""The app's own errors."""


class InvalidRequestError(Exception):
    """The request was rejected before anything was done. The message is for the customer."""


class DeclinedError(Exception):
    """A definite no from the wallet, the card processor or the bank. The message is a code."""


class StuckError(Exception):
    """A payment can be neither finished nor undone without a person. The message says why."""


class RestoredError(Exception):
    """The wallet was restored while the app ran, and may lack writes that the app has recorded."""
