"""The reference model's part for transactions and holds. It doesn't use `contracts.postings`."""

from collections.abc import Iterator

from msgspec.structs import astuple, replace

from contracts.coordination import Coordination, Sides, Step
from contracts.messages.changes import Kind
from contracts.messages.events import (
    HoldDeduplicated,
    HoldEvent,
    HoldExpired,
    HoldPlaced,
    HoldRejected,
    HoldVoided,
    SharePosted,
    ShareReleased,
    ShareReserved,
    TransactionBegun,
    TransactionCompleted,
    TransactionEvent,
    TransactionFinished,
    TransactionRejected,
)
from contracts.messages.queries import (
    HoldQuery,
    HoldResponse,
    HoldsQuery,
    HoldsResponse,
    HoldStatus,
    Missing,
    NotFound,
    Response,
    TransactionRecord,
    TransferResponse,
    UnfinishedResponse,
    UnfinishedTransfer,
)
from contracts.messages.results import Result
from contracts.rejections import KEY_NOT_CONSUMED
from tests.reader.books import Books, Change, Fact

Start = TransactionCompleted | TransactionRejected | TransactionBegun


class TransactionBooks(Books):
    """Books that also know transactions and holds."""

    def _index(self, fact: Fact) -> None:
        super()._index(fact)
        event = fact.event
        is_conflict = isinstance(event, TransactionRejected) and not event.payer_ids
        if isinstance(event, TransactionEvent) and not is_conflict:
            self._named.setdefault((event.from_account_id, event.transaction_id), []).append(fact)
        for change in self._transaction_changes(fact):
            self._note(change)

    def _transaction_changes(self, fact: Fact) -> Iterator[Change]:
        match event := fact.event:
            case TransactionCompleted() | SharePosted():
                yield from self._entries_of(fact, event)
            case TransactionBegun() | ShareReserved() | ShareReleased():
                is_single = len(getattr(event, "transfers", ())) == 1
                for each in event.reservations:
                    held = -each.held_minor if isinstance(event, ShareReleased) else each.held_minor
                    yield Change(
                        fact,
                        each.account_id,
                        0,
                        held,
                        "",
                        event.transaction_id,
                        "",
                        Kind.TRANSFER if is_single else Kind.TRANSACTION,
                    )
            case HoldPlaced() | HoldVoided() | HoldExpired():
                kind = {HoldPlaced: Kind.HOLD, HoldVoided: Kind.VOID}.get(type(event), Kind.EXPIRY)
                held = event.amount_minor if kind is Kind.HOLD else -event.amount_minor
                placed = self._placing(event.account_id, event.hold_id)
                assert placed is not None
                memo = placed[1].memo
                yield Change(fact, event.account_id, 0, held, "", "", memo, kind, event.hold_id)
            case _:
                pass

    def _entries_of(
        self, fact: Fact, event: TransactionCompleted | SharePosted
    ) -> Iterator[Change]:
        """Yield credits, then debits. What was held is released with an account's first entry."""
        held = {each.account_id: each.held_minor for each in getattr(event, "reservations", ())}
        if event.capture:
            held[event.from_account_id] = event.capture.held_minor
        for sign in (+1, -1):
            for each in event.transfers:
                own, other = (each.to_account_id, each.from_account_id)[::sign]
                kind, hold_id = Kind.TRANSACTION if event.transfers[1:] else Kind.TRANSFER, ""
                if event.capture and sign < 0 and own == event.from_account_id:
                    kind, hold_id = Kind.CAPTURE, event.capture.hold_id
                if own in self._openings:
                    amounts = (sign * each.amount_minor, -held.pop(own, 0))
                    texts = (other, event.transaction_id, each.memo)
                    yield Change(fact, own, *amounts, *texts, kind, hold_id)

    # --- transactions ---

    def begun(self, payer_id: str, transaction_id: str) -> tuple[Fact, Start] | None:
        """Return the event that the first request for a transaction caused."""
        for fact in self.named(payer_id, transaction_id):
            if isinstance(fact.event, Start):
                return fact, fact.event
        return None

    def outcome(self, payer_id: str, transaction_id: str) -> Fact | None:
        for fact in self.named(payer_id, transaction_id):
            if isinstance(
                fact.event, TransactionCompleted | TransactionRejected | TransactionFinished
            ):
                return fact
        return super().outcome(payer_id, transaction_id)

    def first_fact(self, payer_id: str, transaction_id: str) -> Fact | None:
        begun = self.begun(payer_id, transaction_id)
        return begun[0] if begun else super().first_fact(payer_id, transaction_id)

    def unfinished_transactions(self) -> list[TransactionBegun]:
        return [
            fact.event
            for fact in self.facts
            if isinstance(fact.event, TransactionBegun)
            and self.outcome(fact.event.from_account_id, fact.event.transaction_id) is None
        ]

    def result(self, number: int, sequence: int) -> Result:
        event, at_ms = self.facts[sequence - 1].event, self.facts[sequence - 1].at_ms
        reason = getattr(event, "reason", None)
        if isinstance(event, HoldDeduplicated):
            return Result(number, reason, 0, event.first_sequence, 0, duplicate=True)
        if not isinstance(event, TransactionEvent | HoldEvent):
            return super().result(number, sequence)
        account_id = event.account_id if isinstance(event, HoldEvent) else event.from_account_id
        result = Result(number, reason, self.posted(account_id, sequence), sequence, at_ms, False)  # noqa: FBT003
        result = replace(result, transfer_index=getattr(event, "transfer_index", None))
        if not isinstance(event, TransactionFinished):
            return result
        sequences = () if reason else event.sequences
        return replace(result, coordination=Coordination.TCC, sequences=sequences)

    def transfer(self, payer_id: str, transaction_id: str, *, tip: int) -> Response:
        if (begun := self.begun(payer_id, transaction_id)) is None:
            return super().transfer(payer_id, transaction_id, tip=tip)
        outcome, (start, event) = self.outcome(payer_id, transaction_id), begun
        result, first = self.result(0, (outcome or start).sequence), event.transfers[0]
        hold_id = getattr(getattr(event, "capture", event), "hold_id", "")
        is_local = not isinstance(event, TransactionBegun)
        return TransferResponse(
            self.partition,
            result.sequence,
            result.at_ms,
            first.to_account_id,
            first.amount_minor,
            first.currency,
            result.rejection,
            result.balance_minor,
            Coordination.NONE if is_local else Coordination.TCC,
            outcome is not None,
            [],
            first.memo,
            payer_id,
            transaction_id,
            sequences=result.sequences,
            transaction=TransactionRecord(event.transfers, hold_id, result.transfer_index),
        )

    def unfinished_response(self, limit: int, *, tip: int, at_ms: int) -> UnfinishedResponse:
        response = super().unfinished_response(limit, tip=tip, at_ms=at_ms)
        more = [*map(self._unfinished_transaction, self.unfinished_transactions())]
        oldest = sorted(response.transfers + more, key=lambda each: each.started_sequence)
        return replace(response, count=response.count + len(more), transfers=oldest[:limit])

    def _unfinished_transaction(self, begun: TransactionBegun) -> UnfinishedTransfer:
        facts, step = self.named(begun.from_account_id, begun.transaction_id), None
        for fact in facts:
            if getattr(fact.event, "sides", 0) & Sides.DEBITS:
                step = Step.TRY_DEBIT
            if isinstance(fact.event, SharePosted | ShareReleased):
                step = (
                    Step.CONFIRM_DEBIT if isinstance(fact.event, SharePosted) else Step.CANCEL_DEBIT
                )
        payer_id, payee_id, amount_minor, currency, memo = astuple(begun.transfers[0])
        content = (payer_id, payee_id, amount_minor, currency, begun.transaction_id)
        return UnfinishedTransfer(
            *content, Coordination.TCC, facts[0].sequence, facts[0].at_ms, step, memo
        )

    # --- holds ---

    def _placing(
        self, account_id: str, hold_id: str
    ) -> tuple[Fact, HoldPlaced | HoldRejected] | None:
        for fact in self.facts:
            event = fact.event
            if (
                isinstance(event, HoldPlaced | HoldRejected)
                and (event.account_id, event.hold_id) == (account_id, hold_id)
                and getattr(event, "reason", None) not in KEY_NOT_CONSUMED
            ):
                return fact, event
        return None

    def hold(self, account_id: str, hold_id: str) -> HoldResponse | None:
        """Return a hold of a USD account in its present state."""
        if (placing := self._placing(account_id, hold_id)) is None:
            return None
        fact, event = placing
        reason = getattr(event, "reason", None)
        terms = (event.amount_minor, "USD", event.expires_at_ms or None, event.memo)
        status = HoldStatus.REJECTED if reason else HoldStatus.OPEN
        hold = HoldResponse(
            self.partition, fact.sequence, fact.at_ms, account_id, hold_id, *terms, status, reason
        )
        for change in self.changes_of(account_id, len(self.facts)):
            if change.hold_id == hold_id and change.kind is not Kind.HOLD:
                capture = getattr(change.fact.event, "capture", None)
                status = HoldStatus.VOIDED if change.kind is Kind.VOID else HoldStatus.EXPIRED
                return replace(
                    hold,
                    status=HoldStatus.CAPTURED if capture else status,
                    closed_sequence=change.fact.sequence,
                    closed_at_ms=change.fact.at_ms,
                    captured_minor=capture.captured_minor if capture else 0,
                    transaction_id=change.transaction_id,
                )
        return hold

    def open_holds(self, account_id: str) -> list[HoldResponse]:
        hold_ids = {change.hold_id for change in self.changes_of(account_id, len(self.facts))}
        holds = (self.hold(account_id, each) for each in sorted(hold_ids))
        return [each for each in holds if each and each.status is HoldStatus.OPEN]

    def holds_response(self, query: HoldQuery | HoldsQuery, *, tip: int) -> Response:
        found = self.hold(query.account_id, query.hold_id) if isinstance(query, HoldQuery) else None
        visible_at = (tip, found.sequence) if found else (tip,)
        if not any(self.shows(query.account_id, query.owner, each) for each in visible_at):
            return NotFound(self.partition, tip, Missing.ACCOUNT)
        if isinstance(query, HoldQuery):
            return found or NotFound(self.partition, tip, Missing.HOLD)
        holds = [x for x in self.open_holds(query.account_id) if x.hold_id > query.after_hold_id]
        page = holds[: query.limit]
        return HoldsResponse(self.partition, tip, page, page[-1].hold_id if page != holds else None)
