-- The PostgreSQL peer: a double-entry wallet whose transfer is one call of one function.
--
-- There are no foreign keys and no CHECK constraints, because they would cost time for each row.
-- Only these functions write. They first lock the accounts, and check the limit themselves.

CREATE TABLE accounts (
    account_id      text    PRIMARY KEY,
    currency        text    NOT NULL,
    overdraft_minor bigint  NOT NULL,
    balance_minor   bigint  NOT NULL DEFAULT 0
) WITH (fillfactor = 50); -- room for heap-only updates: a new balance touches no index

CREATE TABLE transfers (
    sequence        bigint      GENERATED ALWAYS AS IDENTITY,
    from_account_id text        NOT NULL,
    transaction_id  text        NOT NULL,
    to_account_id   text        NOT NULL,
    amount_minor    bigint      NOT NULL,
    currency        text        NOT NULL,
    completed_at    timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (from_account_id, transaction_id)
);

CREATE TABLE entries (
    account_id    text   NOT NULL,
    sequence      bigint NOT NULL, -- of the transfer
    amount_minor  bigint NOT NULL, -- negative for the payer
    balance_minor bigint NOT NULL, -- after this entry
    PRIMARY KEY (account_id, sequence)
);

-- Returns the stored response for a duplicate transfer, or a conflict if the content differs.
CREATE FUNCTION replay_response(
    payer text, payee text, wanted_minor bigint, wanted_currency text, transaction text,
    OUT code text, OUT balance bigint, OUT seq bigint, OUT at timestamptz
) LANGUAGE plpgsql STABLE AS $$
BEGIN
    SELECT CASE
               WHEN t.to_account_id = payee AND t.amount_minor = wanted_minor
                   AND t.currency = wanted_currency THEN 'replayed'
               ELSE 'idempotency_conflict'
           END, e.balance_minor, t.sequence, t.completed_at
      INTO code, balance, seq, at
      FROM transfers t
      JOIN entries e ON e.account_id = t.from_account_id AND e.sequence = t.sequence
     WHERE t.from_account_id = payer AND t.transaction_id = transaction;
END $$;

-- Returns the reason why a transfer was rejected.
CREATE FUNCTION rejection(payer text, payee text, wanted_currency text)
RETURNS text LANGUAGE sql STABLE AS $$
    SELECT CASE
               WHEN count(*) < 2 THEN 'account_not_found'
               WHEN bool_or(currency <> wanted_currency) THEN 'currency_mismatch'
               ELSE 'insufficient_funds'
           END
      FROM accounts WHERE account_id IN (payer, payee)
$$;

-- Moves money once per (payer, transaction). `code` is 'completed', 'replayed' or a rejection.
-- A rejection raises inside, which undoes the inserted transfer, and is not remembered.
CREATE FUNCTION transfer(
    payer text, payee text, wanted_minor bigint, wanted_currency text, transaction text,
    OUT code text, OUT balance bigint, OUT seq bigint, OUT at timestamptz
) LANGUAGE plpgsql AS $$
DECLARE
    payee_balance bigint;
BEGIN
    INSERT INTO transfers (from_account_id, transaction_id, to_account_id, amount_minor, currency)
    VALUES (payer, transaction, payee, wanted_minor, wanted_currency)
    ON CONFLICT DO NOTHING
    RETURNING sequence, completed_at INTO seq, at;
    IF NOT FOUND THEN
        SELECT * INTO code, balance, seq, at
          FROM replay_response(payer, payee, wanted_minor, wanted_currency, transaction);
        RETURN;
    END IF;
    -- Both accounts are locked in the order of their ids, so transfers cannot deadlock.
    IF payer < payee THEN
        UPDATE accounts SET balance_minor = balance_minor - wanted_minor
         WHERE account_id = payer AND currency = wanted_currency
           AND balance_minor - wanted_minor >= -overdraft_minor
        RETURNING balance_minor INTO balance;
    END IF;
    UPDATE accounts SET balance_minor = balance_minor + wanted_minor
     WHERE account_id = payee AND currency = wanted_currency
    RETURNING balance_minor INTO payee_balance;
    IF payer > payee THEN
        UPDATE accounts SET balance_minor = balance_minor - wanted_minor
         WHERE account_id = payer AND currency = wanted_currency
           AND balance_minor - wanted_minor >= -overdraft_minor
        RETURNING balance_minor INTO balance;
    END IF;
    IF balance IS NULL OR payee_balance IS NULL THEN
        RAISE EXCEPTION USING ERRCODE = 'WA001', MESSAGE = rejection(payer, payee, wanted_currency);
    END IF;
    INSERT INTO entries (account_id, sequence, amount_minor, balance_minor)
    VALUES (payer, seq, -wanted_minor, balance), (payee, seq, wanted_minor, payee_balance);
    code := 'completed';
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
    SELECT array_agg(account_id), array_agg(balance_minor), array_agg(-overdraft_minor),
           array_agg(currency)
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
    INSERT INTO transfers
        (sequence, from_account_id, transaction_id, to_account_id, amount_minor, currency)
        OVERRIDING SYSTEM VALUE
    SELECT sequence, payer, transaction, payee, minor, currency
      FROM unnest(sequences, payers, transactions, payees, wanted_minor, currencies, codes)
           AS new (sequence, payer, transaction, payee, minor, currency, code)
     WHERE code IS NULL;
    INSERT INTO entries (account_id, sequence, amount_minor, balance_minor)
    SELECT account_id, sequence, minor, left_over
      FROM unnest(payers, payees, sequences, wanted_minor, payer_balances, payee_balances, codes)
           AS new (payer, payee, sequence, paid, left_minor, got_minor, code),
           LATERAL (VALUES (payer, -paid, left_minor), (payee, paid, got_minor))
                   AS leg (account_id, minor, left_over)
     WHERE code IS NULL;
    UPDATE accounts SET balance_minor = now.balance
      FROM unnest(names, balances) AS now (account_id, balance)
     WHERE accounts.account_id = now.account_id AND balance_minor <> now.balance;
    codes := array_replace(codes, NULL, 'completed');
END $$;
