-- The PostgreSQL peer: a double-entry wallet in which each request is one statement.
--
-- There are no foreign keys and no CHECK constraints, because they would cost time for each row.
-- Only these functions write. They lock accounts in the order of their ids, so they cannot
-- deadlock, and draw a sequence only then, so that it orders each account's entries.
--
-- Primary keys make requests idempotent. A duplicate violates one, a rejection raises WA001, and
-- either rolls the call back. Only then does the web process look for the original request.

CREATE TABLE accounts (
    account_id      text    PRIMARY KEY,
    currency        text    NOT NULL,
    unit            numeric NOT NULL, -- one minor unit: 0.01 for USD
    overdraft_minor bigint  NOT NULL,
    balance_minor   bigint  NOT NULL DEFAULT 0,
    held_minor      bigint  NOT NULL DEFAULT 0
) WITH (fillfactor = 50); -- room for heap-only updates: a new balance touches no index

CREATE TABLE transfers (
    sequence        bigint      GENERATED ALWAYS AS IDENTITY,
    completed_at    timestamptz NOT NULL DEFAULT now(),
    balance_minor   bigint      NOT NULL, -- the payer's afterwards, for a replay
    amount_minor    bigint,
    from_account_id text        NOT NULL,
    transaction_id  text        NOT NULL,
    to_account_id   text,
    currency        text,
    legs            text, -- a transaction has these, as JSON, instead of payee, amount and currency
    PRIMARY KEY (from_account_id, transaction_id)
);

-- An entry has all that a statement shows, so that a page is one index scan without a join.
CREATE TABLE entries (
    sequence        bigint      NOT NULL, -- of the transfer
    at              timestamptz NOT NULL DEFAULT now(),
    amount_minor    bigint      NOT NULL, -- negative for the payer
    balance_minor   bigint      NOT NULL, -- after this entry
    position        smallint    NOT NULL DEFAULT 0, -- in a transaction, from 1
    account_id      text        NOT NULL,
    counterparty_id text        NOT NULL,
    transaction_id  text        NOT NULL,
    PRIMARY KEY (account_id, sequence, position)
);

CREATE TABLE holds (
    placed_at    timestamptz NOT NULL DEFAULT now(),
    amount_minor bigint      NOT NULL,
    account_id   text        NOT NULL,
    hold_id      text        NOT NULL,
    PRIMARY KEY (account_id, hold_id)
);

-- Raises the reason why an account could not be changed.
CREATE FUNCTION reject(account text, wanted_currency text) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    RAISE EXCEPTION USING ERRCODE = 'WA001', MESSAGE = coalesce(
        (SELECT CASE WHEN currency <> wanted_currency THEN 'currency_mismatch'
                     ELSE 'insufficient_funds' END
           FROM accounts WHERE account_id = account),
        'account_not_found');
END $$;

CREATE FUNCTION transfer(
    payer text, payee text, wanted_minor bigint, wanted_currency text, transaction text,
    OUT balance bigint, OUT seq bigint, OUT at timestamptz
) LANGUAGE plpgsql AS $$
DECLARE
    payee_balance bigint;
BEGIN
    IF payer < payee THEN
        UPDATE accounts SET balance_minor = balance_minor - wanted_minor
         WHERE account_id = payer AND currency = wanted_currency
           AND balance_minor - held_minor - wanted_minor >= -overdraft_minor
        RETURNING balance_minor INTO balance;
    END IF;
    UPDATE accounts SET balance_minor = balance_minor + wanted_minor
     WHERE account_id = payee AND currency = wanted_currency
    RETURNING balance_minor INTO payee_balance;
    IF payer > payee THEN
        UPDATE accounts SET balance_minor = balance_minor - wanted_minor
         WHERE account_id = payer AND currency = wanted_currency
           AND balance_minor - held_minor - wanted_minor >= -overdraft_minor
        RETURNING balance_minor INTO balance;
    END IF;
    IF balance IS NULL OR payee_balance IS NULL THEN
        PERFORM reject(CASE WHEN balance IS NULL THEN payer ELSE payee END, wanted_currency);
    END IF;
    INSERT INTO transfers
        (from_account_id, transaction_id, to_account_id, amount_minor, currency, balance_minor)
    VALUES (payer, transaction, payee, wanted_minor, wanted_currency, balance)
    RETURNING sequence, completed_at INTO seq, at;
    INSERT INTO entries
        (account_id, counterparty_id, transaction_id, sequence, amount_minor, balance_minor)
    VALUES (payer, payee, transaction, seq, -wanted_minor, balance),
           (payee, payer, transaction, seq, wanted_minor, payee_balance);
END $$;

-- Applies a transaction. `names` are its accounts in ascending order, with their `currencies` and
-- `net_minor` changes, and `payer` indexes them. The last four arrays have an element per entry:
-- the indexes of its account and counterparty, its amount, and the sum of the account's later ones.
CREATE FUNCTION transact(
    transaction text, its_legs text, payer int, names text[], currencies text[], net_minor bigint[],
    owners int[], counterparties int[], amounts_minor bigint[], later_minor bigint[],
    OUT balance bigint, OUT seq bigint, OUT at timestamptz
) LANGUAGE plpgsql AS $$
DECLARE
    balances bigint[];
BEGIN
    FOR i IN 1 .. cardinality(names) LOOP
        UPDATE accounts SET balance_minor = balance_minor + net_minor[i]
         WHERE account_id = names[i] AND currency = currencies[i]
           AND (net_minor[i] >= 0 OR balance_minor - held_minor + net_minor[i] >= -overdraft_minor)
        RETURNING balance_minor INTO balance;
        IF NOT FOUND THEN
            PERFORM reject(names[i], currencies[i]);
        END IF;
        balances[i] := balance;
    END LOOP;
    balance := balances[payer];
    INSERT INTO transfers (from_account_id, transaction_id, legs, balance_minor)
    VALUES (names[payer], transaction, its_legs, balance)
    RETURNING sequence, completed_at INTO seq, at;
    INSERT INTO entries (account_id, counterparty_id, transaction_id, sequence, position,
                         amount_minor, balance_minor)
    SELECT names[owners[n]], names[counterparties[n]], transaction, seq, n,
           amounts_minor[n], balances[owners[n]] - later_minor[n]
      FROM generate_series(1, cardinality(owners)) AS n;
END $$;

-- Reserves an amount in the account's currency.
CREATE FUNCTION place_hold(
    account text, hold text, amount numeric,
    OUT its_currency text, OUT minor bigint, OUT at timestamptz
) LANGUAGE plpgsql AS $$
DECLARE
    is_whole boolean;
BEGIN
    UPDATE accounts SET held_minor = held_minor + (amount / unit)::bigint
     WHERE account_id = account AND balance_minor - held_minor - amount / unit >= -overdraft_minor
    RETURNING currency, amount / unit, amount % unit = 0 INTO its_currency, minor, is_whole;
    IF NOT FOUND THEN
        PERFORM reject(account, NULL);
    ELSIF NOT is_whole THEN
        RAISE EXCEPTION USING ERRCODE = 'WA001', MESSAGE = 'too_many_decimals';
    END IF;
    INSERT INTO holds (account_id, hold_id, amount_minor) VALUES (account, hold, minor)
    RETURNING placed_at INTO at;
END $$;

-- Executes a batch of independent transfers in order, and returns the code of each.
--
-- The order matters only for balances, so those are updated one by one, in arrays. All rows are
-- read and written at once. A duplicate id within one call gets the code of the first.
CREATE FUNCTION transfer_batch(
    payers text[], payees text[], wanted_minor bigint[], currencies text[], transactions text[],
    OUT codes text[]
) LANGUAGE plpgsql AS $$
DECLARE
    names text[];
    balances bigint[];
    limits bigint[];
    kept_in text[];
    payer_at bigint[];
    payee_at bigint[];
    first_at bigint[];
    payer_balances bigint[] := array_fill(0::bigint, ARRAY[cardinality(payers)]);
    payee_balances bigint[] := payer_balances;
    balance bigint;
    sequences bigint[];
BEGIN
    -- Serialise the calls. They would wait for each other's rows anyway, and rechecking a row after
    -- such a wait costs more than the transfer.
    PERFORM pg_advisory_xact_lock(1);
    SELECT array_agg(account_id), array_agg(balance_minor),
           array_agg(held_minor - overdraft_minor), array_agg(currency)
      INTO names, balances, limits, kept_in
      FROM (SELECT * FROM accounts WHERE account_id = ANY (payers || payees)
             ORDER BY account_id FOR UPDATE) locked;
    WITH known AS (
        SELECT * FROM unnest(names, kept_in) WITH ORDINALITY AS k (account_id, currency, at)
    )
    SELECT array_agg(f.at ORDER BY n), array_agg(t.at ORDER BY n), array_agg(first ORDER BY n),
           array_agg(CASE
               WHEN old.to_account_id = payee AND old.amount_minor = minor
                   AND old.currency = w.currency THEN 'completed'
               WHEN old.sequence IS NOT NULL THEN 'idempotency_conflict'
               WHEN f.at IS NULL OR t.at IS NULL THEN 'account_not_found'
               WHEN f.currency <> w.currency OR t.currency <> w.currency THEN 'currency_mismatch'
           END ORDER BY n)
      INTO payer_at, payee_at, first_at, codes
      FROM (SELECT *, min(n) OVER (PARTITION BY payer, transaction) AS first
              FROM unnest(payers, payees, wanted_minor, currencies, transactions)
                   WITH ORDINALITY AS u (payer, payee, minor, currency, transaction, n)) w
      LEFT JOIN known f ON f.account_id = payer
      LEFT JOIN known t ON t.account_id = payee
      LEFT JOIN transfers old ON old.from_account_id = payer AND old.transaction_id = transaction;
    FOR i IN 1 .. cardinality(payers) LOOP
        CONTINUE WHEN codes[i] IS NOT NULL;
        IF first_at[i] < i THEN
            codes[i] := coalesce(codes[first_at[i]], 'completed');
            CONTINUE;
        END IF;
        balance := balances[payer_at[i]] - wanted_minor[i];
        IF balance < limits[payer_at[i]] THEN
            codes[i] := 'insufficient_funds';
            CONTINUE;
        END IF;
        balances[payer_at[i]] := balance;
        payer_balances[i] := balance;
        balance := balances[payee_at[i]] + wanted_minor[i];
        balances[payee_at[i]] := balance;
        payee_balances[i] := balance;
    END LOOP;
    sequences := ARRAY(
        SELECT nextval('transfers_sequence_seq') FROM generate_series(1, cardinality(payers)));
    INSERT INTO transfers (sequence, from_account_id, transaction_id, to_account_id, amount_minor,
                           currency, balance_minor)
        OVERRIDING SYSTEM VALUE
    SELECT sequence, payer, transaction, payee, minor, currency, left_minor
      FROM unnest(sequences, payers, transactions, payees, wanted_minor, currencies, payer_balances,
                  codes)
           AS new (sequence, payer, transaction, payee, minor, currency, left_minor, code)
     WHERE code IS NULL;
    INSERT INTO entries
        (account_id, counterparty_id, transaction_id, sequence, amount_minor, balance_minor)
    SELECT account_id, other, transaction, sequence, minor, left_over
      FROM unnest(payers, payees, transactions, sequences, wanted_minor, payer_balances,
                  payee_balances, codes)
           AS new (payer, payee, transaction, sequence, paid, left_minor, got_minor, code),
           LATERAL (VALUES (payer, payee, -paid, left_minor), (payee, payer, paid, got_minor))
                   AS leg (account_id, other, minor, left_over)
     WHERE code IS NULL;
    UPDATE accounts SET balance_minor = now.balance
      FROM unnest(names, balances) AS now (account_id, balance)
     WHERE accounts.account_id = now.account_id AND balance_minor <> now.balance;
    codes := array_replace(codes, NULL, 'completed');
END $$;
