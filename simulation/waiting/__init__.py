"""A wallet that waits for its backup, and so promises to show nothing that a restore would lack.

Its readers' gates, its backup service, the fence and the restore's steps are the real ones.

    deliveries     finds the events that a response or a live update reveals
    promise_audit  compares those with the location, at each delivery and at each change there
    switch         the operator who turns waiting off and on
    takeover       ends each such run: restores replace a wallet that is lost, paused or cut off
    payer          the client of each wallet during a takeover
"""
