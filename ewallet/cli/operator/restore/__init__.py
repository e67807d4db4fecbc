"""`ewallet restore`. The rules that decide what it may keep are in `backup.restore`.

command     reads a location or a backup file, and takes the restore's steps in order
request     the command's options
new_wallet  checks and prepares the new wallet's servers and location
messages    the warnings, the result and the next steps
"""
