"""What all service processes share: settings, startup, logs and shutdown.

Invariants:

- Until an upgrade is finalized, nothing is sent or journaled that the previous release can't read
  (`cluster_version`).
- Only a service that needs NATS or the archive to proceed waits for them indefinitely, and it logs
  that it does.
- An exception that no code expects ends a service at once (`process`, `infra.fail_stop`).
- Root never writes to another user's data folder (`ownership`).
- No log contains a credential.
"""
