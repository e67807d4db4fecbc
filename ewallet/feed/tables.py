"""The SQL of `ewallet sql`: a table of events, and the views that users query.

`events` has a column for each field of the lines that docs/guide/events.md describes. Everything
else is a view of it, so storing an event costs one row, and a view can change at any time.
The view `postings`, behind `entries` and `totals`, takes its rules from `contracts.postings`.
"""

from collections.abc import Iterator
from typing import Final

from contracts.postings import IN_TRANSIT, PAYER, unit_postings
from ewallet.feed.lines import FIELDS

EVENTS: Final = """
CREATE TABLE IF NOT EXISTS events (
    partition INTEGER, sequence BIGINT, "at" TIMESTAMPTZ, type VARCHAR, caller VARCHAR,
    transaction_id VARCHAR, from_account_id VARCHAR, to_account_id VARCHAR,
    amount DECIMAL(38, 4), currency VARCHAR, reference VARCHAR,
    coordination VARCHAR, step VARCHAR, status VARCHAR, code VARCHAR,
    account_id VARCHAR, owner VARCHAR, overdraft_limit VARCHAR, overdraft_limit_minor BIGINT,
    hash VARCHAR, to_partition INTEGER, outbox_offset BIGINT, end_offset BIGINT
)
"""

LAST_EVENTS: Final = """
SELECT partition, max(sequence), arg_max(hash, sequence) FROM events GROUP BY partition
"""


def _posting_rules() -> Iterator[str]:
    """Yield an SQL row for each kind of line and each account whose posted balance it changes.

    The row also has the posting to the clearing account, which only lines with one account make.
    """
    for event, postings in unit_postings("USD"):
        in_transit = sum(each.posted_minor for each in postings if each.account_id is IN_TRANSIT)
        for posting in postings:
            if posting.posted_minor and posting.account_id is not IN_TRANSIT:
                line = FIELDS[type(event)](event)
                if line is None:
                    raise NotImplementedError(f"{event} posts, so it needs a line in the feed")
                kind = (line.get(field, "") for field in ("type", "coordination", "step", "status"))
                yield repr((*kind, posting.account_id == PAYER, posting.posted_minor, in_transit))


VIEWS: Final = f"""
CREATE OR REPLACE VIEW transfers AS
SELECT
    transaction_id, from_account_id, to_account_id, amount, currency, reference,
    if(type = 'transfer_completed', 'completed', 'rejected') AS status, code,
    'none' AS coordination, caller, "at" AS time, partition, sequence
FROM events
WHERE type = 'transfer_completed' AND step IS NULL OR type = 'transfer_rejected'
UNION ALL
SELECT
    transaction_id, from_account_id, start.to_account_id,
    start.amount, start.currency, start.reference,
    coalesce(outcome.status, if(start.outbox_offset < settled.end_offset, 'completed', 'pending')),
    outcome.code, start.coordination, start.caller,
    -- As in the API's listing, a transfer through an outbox keeps the position of its debit.
    coalesce(if(start.outbox_offset IS NULL, outcome."at", NULL), start."at"), start.partition,
    coalesce(if(start.outbox_offset IS NULL, outcome.sequence, NULL), start.sequence)
FROM (FROM events WHERE type = 'transfer_started') AS start
LEFT JOIN (FROM events WHERE type = 'transfer_finished') AS outcome
    USING (from_account_id, transaction_id)
LEFT JOIN (
    SELECT partition, to_partition, max(end_offset) AS end_offset
    FROM events WHERE type = 'outbox_settled' GROUP BY ALL
) AS settled ON settled.partition = start.partition AND settled.to_partition = start.to_partition;

CREATE OR REPLACE VIEW postings AS
WITH rules (type, coordination, step, status, is_payer, factor, in_transit_factor) AS (
    VALUES {", ".join(dict.fromkeys(_posting_rules()))}
), matched AS (
    -- The line of an outcome lacks the transfer's details, so they come from its start.
    SELECT
        from_account_id, coalesce(line.to_account_id, start.to_account_id) AS to_account_id,
        is_payer, factor * coalesce(line.amount, start.amount) AS amount,
        in_transit_factor * coalesce(line.amount, start.amount) AS in_transit,
        coalesce(line.currency, start.currency) AS currency,
        transaction_id, coalesce(line.reference, start.reference) AS reference,
        line."at" AS time, line.partition, line.sequence
    FROM events AS line
    JOIN rules ON rules.type = line.type
        AND rules.coordination = coalesce(line.coordination, '')
        AND rules.step = coalesce(line.step, '')
        AND rules.status = coalesce(line.status, '')
    LEFT JOIN (FROM events WHERE type = 'transfer_started') AS start
        USING (from_account_id, transaction_id)
)
SELECT
    *, if(is_payer, from_account_id, to_account_id) AS account_id,
    if(is_payer, to_account_id, from_account_id) AS counterparty_id
FROM matched;

CREATE OR REPLACE VIEW entries AS
SELECT
    account_id, amount,
    sum(amount) OVER (
        PARTITION BY account_id ORDER BY sequence ROWS UNBOUNDED PRECEDING
    ) AS balance,
    currency, counterparty_id, transaction_id, reference, time, partition, sequence
FROM postings;

CREATE OR REPLACE MACRO totals_at(cut) AS TABLE
SELECT
    opening.currency,
    sum(greatest(coalesce(posted.balance, 0), 0)) AS positive,
    sum(least(coalesce(posted.balance, 0), 0)) AS negative,
    sum(coalesce(posted.in_transit, 0)) AS in_transit
FROM events AS opening
LEFT JOIN (
    SELECT account_id, sum(amount) AS balance, sum(in_transit) AS in_transit
    FROM postings WHERE time <= cut::TIMESTAMPTZ GROUP BY account_id
) AS posted USING (account_id)
WHERE opening.type = 'account_opened' AND opening."at" <= cut::TIMESTAMPTZ
GROUP BY opening.currency ORDER BY opening.currency;

CREATE OR REPLACE VIEW totals AS FROM totals_at('infinity');

CREATE OR REPLACE VIEW accounts AS
SELECT
    account_id, opening.currency, coalesce(posted.balance, 0) AS balance,
    -- A change holds whole minor units: 1050 with two decimals is '1050e-2', which is 10.50.
    coalesce(
        change.overdraft_limit_minor || 'e-' || length(split_part(opening.overdraft_limit, '.', 2)),
        opening.overdraft_limit
    )::DECIMAL(38, 4) AS overdraft_limit,
    coalesce(change.owner, opening.owner) AS owner, coalesce(change.status, 'open') AS status,
    opening."at" AS opened, opening.partition
FROM events AS opening
LEFT JOIN (
    SELECT DISTINCT ON (account_id) * FROM events
    WHERE type = 'account_changed' ORDER BY account_id, sequence DESC
) AS change USING (account_id)
LEFT JOIN (
    SELECT account_id, sum(amount) AS balance FROM entries GROUP BY account_id
) AS posted USING (account_id)
WHERE opening.type = 'account_opened';
"""  # noqa: S608  # no text from users
