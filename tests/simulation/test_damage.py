"""The simulation damages the backup only in ways that the wallet promises to survive."""

from contextlib import closing
from pathlib import Path
from random import Random

from contracts.slot_map import NEVER_SPLIT
from infra.storage.checked_file import CheckedFile, write_file
from simulation.loop import PausingLoop
from simulation.world import World


def test_parity_can_repair_an_archived_part_after_any_number_of_faults(tmp_path: Path) -> None:
    content = b"frames"
    with closing(PausingLoop(time_max_s=1.0)) as loop:
        world = World(1, tmp_path, loop, NEVER_SPLIT)
        part = world.location.path / "EVT_0-1" / "1"
        part.parent.mkdir()
        write_file(part, [content])
        intact = part.read_bytes()

        rng = Random(1)
        for _ in range(100):
            world.damage_file(rng)

    assert part.read_bytes() != intact
    assert CheckedFile(part).read(0, len(content)) == content
