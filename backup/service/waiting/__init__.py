"""The backup service of a waiting wallet: `ewallet up` with a named backup.

on_demand      stores a cut whenever a reader or a command waits for one
awaited_cuts   what such a cut promises, and when the wallet may show it
hedged_upload  sends an upload again if it hangs
"""
