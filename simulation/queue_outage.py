"""A fault that outlasts `final_at`: a queue's server is away, and often no writer can replace it.

The server then returns with commands that look fresh, although their clients have long been told
that they will never execute. This takes minutes of virtual time, so few runs have it.
"""

import asyncio
from random import Random
from typing import Final

from contracts.limits import COMMAND_AGE_MS_MAX, WAIT_MS_DEFAULT
from simulation.cases import BEYOND_FINAL_AT
from simulation.world import Outage, World

_OUTAGE_S_MIN: Final = (COMMAND_AGE_MS_MAX + 3 * WAIT_MS_DEFAULT) / 1_000
"""Outlasts the deadlines of the copies that proxies resend early in the outage too."""
_LEADERLESS_SHARE: Final = 0.8
"""The share of outages in which the standbys are out too."""
_OUTAGES: Final = (Outage.KILLED, Outage.ISOLATED, Outage.PAUSED, Outage.PAUSED)
_LEADS_S: Final = (0.0, 0.05, 0.5)
"""How much earlier than the server the writers go."""
_RETURNS_S: Final = (-2.0, 0.5, 3.0, 3.0)
"""How much later than the server the writers return."""


async def outlast_final_at(world: World, rng: Random) -> None:
    """Take a partition's writers and its queue's server out, and return when all are back."""
    partition = rng.randrange(world.slots.partition_count)
    writers = [writer for writer in world.writers if writer.has(partition)]
    if rng.random() >= _LEADERLESS_SHARE:
        writers = [max(writers, key=lambda writer: len(writer.leaders))]
        world.start_peer(writers[0])
    for writer in writers:
        world.take_out(writer, rng.choice(_OUTAGES))
    await asyncio.sleep(rng.choice(_LEADS_S))
    world.cases[BEYOND_FINAL_AT] += 1
    outage_s = _OUTAGE_S_MIN + rng.uniform(5.0, 10.0)
    world.lose_queue_server(partition, outage_s, is_paused=rng.random() < 0.7)
    await asyncio.sleep(outage_s + rng.choice(_RETURNS_S))
    world.bring_back()
