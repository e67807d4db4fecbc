"""The checks of each kind of payment, and of holds and limits. `ewallet.audit.rules` calls them."""
