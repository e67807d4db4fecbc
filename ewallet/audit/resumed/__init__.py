"""`ewallet verify --resume`: an audit that starts where the last one ended. Read `verification`.

Invariants:

- The rules start from the auditor's own replay. The only state that is taken from the wallet is the
  base at which the first audit began, if there was one.
- The folder advances only after an audit without findings, and by one rename.
"""
