"""Access control: who a caller is, what the caller may do, and how much of the proxy it may use.

The proxy checks a caller's credentials and scopes. Whether the caller owns the account that a
payment debits is checked by the writer, which knows the current owner
(`writer.core.accounts.ownership`).

    identity        callers and their scopes
    authentication  authenticates a request, and checks the scope that its endpoint requires
    keys            API keys and their storage
    key_expiry      which API keys are about to expire while a client still needs them
    tokens          verifies signed access tokens (JWT)
    restore         follows a restore: a rehearsal takes no writes, and an unfinished one no tokens
    authorization   the rules that depend on a request's content, such as granting an overdraft
    hosts           checks the `Host` and `Origin` headers
    local_user      without authentication, keeps other users of the machine out
    quota           what one caller may use of a proxy process
    callers         keeps every caller's quota, and the connections that have no caller yet
    rates           rate limits
    batch_slots     limits the batches in memory, and reserves some slots for backends

Invariants:

- After an account has changed owners, the former owner can only retry and read the transfers that
  were made while it owned the account.
"""
