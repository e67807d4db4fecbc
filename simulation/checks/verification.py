"""Ends a run with the checks of `ewallet verify`, over the journals and their archive."""

from ewallet.audit.verifier import verify_frames
from ewallet.backup.cut import WalletHistory
from simulation.audit.books import check
from simulation.world import World


async def check_verified(world: World) -> None:
    """Stop the wallet. Raise InvariantError if `verify` has a finding."""
    world.keep_down(world.processes)
    broker = world.server.connect()
    broker.archive = world.archive
    history = WalletHistory(broker, world.slots.partition_count, close_timeout_s=None)
    frames = [frame async for frame in history.frames()]
    findings = verify_frames(history.partition_count, frames).findings
    check(not findings, "; ".join(map(str, findings)))
