"""Live balances: streams account changes from the readers to subscribed clients."""
