"""Bounds that services share, and the assertions that relate them.

The assertions run on import, so a number that contradicts another one stops every service. A bound
that only one module needs is defined there.
"""

from typing import Final

SLOT_COUNT: Final = 16_384
"""Number of hash slots, the same as in Redis Cluster."""

PARTITION_COUNT_MAX: Final = 1_024

ID_LENGTH_MAX: Final = 64
"""Characters of an account id, transaction id or proxy id. They are ASCII, so also bytes."""

REFERENCE_LENGTH_MAX: Final = 140
"""Characters of a transfer's reference. Each may take 4 bytes."""

CALLER_LENGTH_MAX: Final = 256
"""Characters of a caller's name. They are ASCII, so also bytes."""

AMOUNT_MINOR_MAX: Final = 2**63 - 1
"""Largest amount, overdraft limit and posted balance in minor units: a signed 64-bit number."""

AMOUNT_TEXT_LENGTH_MAX: Final = 32
"""Characters of an amount at the API: 19 digits, a point and some room for zeros."""

HEADER_BYTES_MAX: Final = 16 * 1_024 + 64
"""One HTTP header: a token or cookies of 16 KB, and the header's name."""

BODY_BYTES_MAX: Final = 4_096
"""Size of a request body at the API. The largest valid one has under 3,500 bytes."""

JSON_BATCH_TRANSFERS_MAX: Final = 10_000
"""Transfers in one bulk request at the API."""

JSON_BATCH_BYTES_MAX: Final = 4 * 1_024 * 1_024
"""Size of the body of a bulk request: 400 bytes for each transfer. Most have about 150."""

ARROW_TRANSFERS_MAX: Final = 100_000
"""Transfers in one bulk request that is an Arrow stream."""

ARROW_BYTES_MAX: Final = 16 * 1_024 * 1_024
"""Size of the body of an Arrow request: 160 bytes for each transfer. Most have about 80."""

_REFERENCE_BYTES_MAX: Final = 4 * REFERENCE_LENGTH_MAX + 3
COMMAND_BYTES_MAX: Final = 3 * (ID_LENGTH_MAX + 2) + 32 + _REFERENCE_BYTES_MAX + CALLER_LENGTH_MAX
EVENT_BYTES_MAX: Final = COMMAND_BYTES_MAX + 32
"""Size of an event with its part of the frame's list of callers."""
DUE_EVENT_BYTES_MAX: Final = 2 * (ID_LENGTH_MAX + 2) + 32
RESULT_BYTES_MAX: Final = 64

COMMAND_FRAME_COMMANDS_MAX: Final = 512
"""Commands in one frame of a proxy."""

BATCH_FRAME_TRANSFERS_MAX: Final = 14_000
"""Transfers in one list of a proxy. A writer takes up to 20 ms for one."""

BATCH_FRAME_BYTES_MAX: Final = 776 * 1_024
"""Size of a list of transfers. A proxy makes shorter lists if ids or references are long."""

STEP_FRAME_STEPS_MAX: Final = 512
"""Steps in one frame of a writer."""

GROUP_COMMANDS_MAX: Final = 512
"""Commands and steps that a writer decides as one group."""

WAITING_COMMANDS_MAX: Final = 128
"""Commands of one partition that may wait for locked accounts. Further ones are dropped, and the
proxies send them again."""

DUE_EVENTS_MAX: Final = 512
"""Expired holds and other events due to time in one group. The rest come with the next group."""

EVENT_FRAME_EVENTS_MAX: Final = GROUP_COMMANDS_MAX + WAITING_COMMANDS_MAX + DUE_EVENTS_MAX
"""Events in one frame of a journal."""

FRAME_OVERHEAD_BYTES_MAX: Final = 192 * 1_024
"""Size of a frame's header and list of sources: at most one for each command."""

FRAME_BYTES_MAX: Final = 1_024 * 1_024
"""Largest NATS message that a service sends: the server's default `max_payload`."""

HELD_REQUESTS_MAX: Final = 4_096
"""Requests that one proxy process holds open at a time. It answers further ones with 503."""

ELECTION_MS_MAX: Final = 9_500
"""The longest time that a NATS cluster needs to replace a dead server as the leader of a stream.
Transfers wait meanwhile, and none may be rejected because of it."""

WAIT_MS_DEFAULT: Final = 15_000
"""How long a proxy holds a request before it answers 202."""

WAIT_MS_MAX: Final = 60_000

RESEND_AFTER_MS: Final = 1_000
"""Interval at which a proxy sends an unanswered command again."""

ABSENCE_MS_MAX: Final = 15_000
"""If a queue has accepted no command for this long, proxies reject new ones at once."""

SEQUENCE_WAIT_MS: Final = 10_000
"""How long a read waits for a sequence that its reader has not reached yet."""

TICK_MS: Final = 500
"""Interval of the ticks that a partition gets while it waits for others."""

RESEND_TICKS: Final = 2
"""Ticks after which an unanswered step is sent again for the first time."""
RESEND_TICKS_MAX: Final = 4
"""Ticks between all later retries. Queues keep steps, so few get lost."""

STEP_RESPONSE_TICKS_MAX: Final = 40
"""Ticks without a try or vote after which the coordinator asks both sides to give up. Without
a coordinator there are no ticks, so no side is late then."""

HOLD_MS: Final = 30_000
"""Time after which a hold expires unless it is captured or released before."""

COMMAND_AGE_MS_MAX: Final = 2 * WAIT_MS_MAX
"""Age at which a queue deletes a command frame. By then no proxy waits for its results."""

COMMAND_QUEUE_BYTES_MAX: Final = 128 * 1_024 * 1_024

PAGE_ENTRIES_DEFAULT: Final = 50
PAGE_ENTRIES_MAX: Final = 500

ENTRY_BYTES_MAX: Final = 3 * (ID_LENGTH_MAX + 2) + 128 + _REFERENCE_BYTES_MAX
"""Size of an entry of a statement, and of a line in a list of transfers."""

CHANGE_BYTES_MAX: Final = 2 * (ID_LENGTH_MAX + 2) + 64 + _REFERENCE_BYTES_MAX

CHANGE_FRAME_CHANGES_MAX: Final = 1_024
"""Changes that a reader pushes in one frame."""

LISTEN_EVERY_MS: Final = 2_000
"""Interval at which a proxy tells readers that it listens. They reply with a change frame."""

LISTENS_UNTIL_MS: Final = 7_000
"""Readers push changes until they have heard no proxy for this long."""

REPLAY_CHANGES_MAX: Final = 1_000
"""Changes of one account that a returning client gets. A client that missed more gets only the
present balances."""

CHANGES_QUERY_ACCOUNTS_MAX: Final = 256
CHANGES_RESPONSE_CHANGES_MAX: Final = 1_024
"""Changes of all accounts in one answer. The proxy asks again for accounts that did not fit."""

OUTCOMES_QUERY_KEYS_MAX: Final = 64
"""Names in one query for outcomes. A reader looks all of them up without a pause."""

assert max(COMMAND_FRAME_COMMANDS_MAX, STEP_FRAME_STEPS_MAX) <= GROUP_COMMANDS_MAX
assert STEP_FRAME_STEPS_MAX * COMMAND_BYTES_MAX + FRAME_OVERHEAD_BYTES_MAX <= FRAME_BYTES_MAX
assert RESEND_TICKS < RESEND_TICKS_MAX < STEP_RESPONSE_TICKS_MAX
assert min(WAIT_MS_DEFAULT, ABSENCE_MS_MAX, SEQUENCE_WAIT_MS) > ELECTION_MS_MAX
assert ELECTION_MS_MAX + RESEND_TICKS_MAX * TICK_MS < STEP_RESPONSE_TICKS_MAX * TICK_MS < HOLD_MS
assert COMMAND_FRAME_COMMANDS_MAX * COMMAND_BYTES_MAX + FRAME_OVERHEAD_BYTES_MAX <= FRAME_BYTES_MAX
assert (
    (GROUP_COMMANDS_MAX + WAITING_COMMANDS_MAX) * EVENT_BYTES_MAX
    + DUE_EVENTS_MAX * DUE_EVENT_BYTES_MAX
    + FRAME_OVERHEAD_BYTES_MAX
    <= FRAME_BYTES_MAX
)
assert EVENT_FRAME_EVENTS_MAX * RESULT_BYTES_MAX + FRAME_OVERHEAD_BYTES_MAX <= FRAME_BYTES_MAX
assert PAGE_ENTRIES_MAX * ENTRY_BYTES_MAX + FRAME_OVERHEAD_BYTES_MAX <= FRAME_BYTES_MAX
assert RESEND_AFTER_MS < WAIT_MS_DEFAULT <= WAIT_MS_MAX <= COMMAND_AGE_MS_MAX
assert EVENT_FRAME_EVENTS_MAX * (ID_LENGTH_MAX + 30) <= FRAME_OVERHEAD_BYTES_MAX
assert BATCH_FRAME_BYTES_MAX + 18 * BATCH_FRAME_TRANSFERS_MAX + 1_024 <= FRAME_BYTES_MAX, (
    "outcomes are added"
)
assert BATCH_FRAME_TRANSFERS_MAX * 3 * (ID_LENGTH_MAX + 10) > BATCH_FRAME_BYTES_MAX, (
    "most lists are limited by count"
)
assert PARTITION_COUNT_MAX <= SLOT_COUNT
assert CHANGE_FRAME_CHANGES_MAX * CHANGE_BYTES_MAX + FRAME_OVERHEAD_BYTES_MAX <= FRAME_BYTES_MAX
assert 3 * LISTEN_EVERY_MS < LISTENS_UNTIL_MS
assert REPLAY_CHANGES_MAX < CHANGES_RESPONSE_CHANGES_MAX
assert (
    CHANGES_RESPONSE_CHANGES_MAX * CHANGE_BYTES_MAX
    + CHANGES_QUERY_ACCOUNTS_MAX * (CALLER_LENGTH_MAX + 64)
    <= FRAME_BYTES_MAX
)
