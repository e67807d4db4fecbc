"""`ewallet up` sizes its proxies and nats-server to the CPUs that it may use."""

from pathlib import Path

import pytest

from ewallet.embedded.programs import default_proxies
from ewallet.host.cpus import cpu_quotas
from ewallet.nats.server import with_cpu_limit


@pytest.mark.parametrize(
    ("cpus", "proxies"), [(0.5, 1), (1.9, 1), (2, 2), (5.9, 2), (6, 3), (8, 4), (128, 4)]
)
def test_a_small_machine_gets_one_proxy_and_a_large_one_more(cpus: float, proxies: int) -> None:
    assert default_proxies(cpus) == proxies


@pytest.mark.parametrize(
    ("cpus", "given", "chosen"),
    [(0.5, "", "1"), (2, "", "1"), (2.5, "", ""), (64, "", ""), (2, "2", "2"), (64, "4", "4")],
)
def test_nats_gets_one_of_two_cpus_unless_the_operator_has_chosen(
    cpus: float, given: str, chosen: str
) -> None:
    environment = with_cpu_limit({"HOME": "/data", "GOMAXPROCS": given}, cpus)
    assert environment == {"HOME": "/data", "GOMAXPROCS": chosen}


def v1(quota_us: int) -> dict[str, str]:
    return {
        "cpu/cpu.cfs_quota_us": f"{quota_us}\n",
        "cpu/cpu.cfs_period_us": "100000\n",
    }


@pytest.mark.parametrize(
    ("membership", "files", "quotas"),
    [
        ("0::/", {"cpu.max": "150000 100000\n"}, [1.5]),
        ("0::/", {"cpu.max": "max 100000\n"}, []),
        ("0::/a/b", {"a/cpu.max": "100000 50000", "a/b/cpu.max": "max 100000"}, [2]),
        ("3:memory:/docker/1\n2:cpu,cpuacct:/docker/1", v1(200_000), [2]),
        ("2:cpu,cpuacct:/", v1(-1), []),
        ("2:cpuacct,cpu:/\n1:cpuset:/\n0::/", v1(200_000), [2]),
        ("0::/a", {"a/cpu.max": "", "cpu.max": "100000 0"}, []),
    ],
    ids=[
        "container",
        "unlimited",
        "systemd slice",
        "v1 container",
        "v1 unlimited",
        "hybrid",
        "malformed",
    ],
)
def test_the_quotas_of_a_cgroup_and_its_ancestors_are_found(
    tmp_path: Path, membership: str, files: dict[str, str], quotas: list[float]
) -> None:
    files = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    for name, text in (files | {"proc/self/cgroup": membership}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert list(cpu_quotas(tmp_path)) == quotas


def test_a_system_without_cgroups_has_no_quota(tmp_path: Path) -> None:
    assert list(cpu_quotas(tmp_path)) == []
