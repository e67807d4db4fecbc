"""The account layer: what every engine needs to know about accounts, stated once."""
