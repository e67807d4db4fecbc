"""Python values as the strings that the API expects."""

from decimal import Decimal

Amount = str | Decimal
"""An amount in the currency's major unit, such as "10.50"."""


def amount_text(amount: Amount) -> str:
    """Return an amount as a decimal string. Raise TypeError for a float or another type.

    A Decimal loses its trailing zeros, which come from the scale of a database column and may
    exceed the currency's decimals. Nothing is ever rounded.
    """
    if isinstance(amount, Decimal):
        text = f"{amount:f}"
        return text.rstrip("0").rstrip(".") if "." in text else text
    if not isinstance(amount, str):
        raise TypeError(
            f'An amount must be a string such as "10.50" or a Decimal, not {type(amount).__name__}.'
        )
    return amount
