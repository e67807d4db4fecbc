"""A wallet installed by the Helm chart, in its own namespace of the current kubectl context.

docs/operate/kubernetes.md describes the variables that adapt it to a cluster.
"""

import json
import os
import secrets
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from tests.certificates import make_certificate

REPOSITORY: Final = Path(__file__).parents[2]
CHART: Final = REPOSITORY / "deploy" / "helm" / "ewallet"
COMMANDS: Final = ("K8S_LOAD_IMAGE", "K8S_CUT_OFF", "K8S_RECONNECT")
"""Variables with shell commands, in which `{}` stands for an image or a node."""
PODS: Final = 14
"""Three proxies, three NATS servers, and two groups of two writers and two readers."""
HANG_S: Final = 900
"""Hang guard."""

_SMALL: Final = {"resources": {"requests": {"cpu": "50m", "memory": "128Mi"}}}
_VALUES: Final[dict[str, Any]] = {
    "partitions": 4,
    "groups": [{"name": "a", "serves": "0-1"}, {"name": "b", "serves": "2-3"}],
    "service": {"type": "NodePort"},
    "proxy": {
        **_SMALL,
        "tls": {"existingSecret": "tls"},
        "extraEnv": [
            {"name": "EWALLET_COORDINATION_CHOICES", "value": "choreography,orchestration,tcc,2pc"}
        ],
    },
    "writer": _SMALL,
    "reader": _SMALL,
    "nats": {**_SMALL, "tls": {"existingSecret": "tls"}},
}
_SCOPES: Final = ("read", "transfer", "open", "issue", "monitor")


class Cluster:
    """The release `wallet`, with two groups, authentication, HTTPS, and TLS for NATS."""

    def __init__(self, folder: Path) -> None:
        self.namespace = f"ewallet-test-{secrets.token_hex(4)}"
        self.image = os.environ.get("K8S_IMAGE", "ewallet:k8s")
        addresses = {
            node["metadata"]["name"]: each["address"]
            for node in self._get("nodes")["items"]
            for each in node["status"]["addresses"]
            if each["type"] == "InternalIP"
        }
        self._entry_node, self._entry_address = min(addresses.items())
        """Clients connect to this node, which is never disturbed."""
        hosts = [self._entry_address, *(f"wallet-nats-{number}" for number in range(3))]
        self.certificate = make_certificate(folder, hosts=hosts)
        self.url = self.key = ""

    def install(self) -> None:
        """Build the image of the working tree, install the chart, and create an API key."""
        _run("docker", "build", "--quiet", "--target=wallet", "--tag", self.image, REPOSITORY)
        _run_variable("K8S_LOAD_IMAGE", self.image)
        self.kubectl("create", "namespace", self.namespace)
        restricted = "pod-security.kubernetes.io/enforce=restricted"
        self.kubectl("label", "namespace", self.namespace, restricted)
        pair = self.certificate
        files = {"tls.crt": pair.certificate, "tls.key": pair.key, "ca.crt": pair.certificate}
        sources = (f"--from-file={name}={path}" for name, path in files.items())
        self.kubectl("create", "secret", "generic", "tls", *sources)
        self.upgrade()
        port = self._get("service/wallet")["spec"]["ports"][0]["nodePort"]
        self.url = f"https://{self._entry_address}:{port}"
        scopes = (f"--scope={scope}" for scope in _SCOPES)
        self.key = self.ewallet("keys", "create", "tests", *scopes).strip()

    def remove(self) -> None:
        self.kubectl("delete", "namespace", self.namespace, "--ignore-not-found")

    def upgrade(self, *settings: str) -> None:
        """Install or upgrade the release with `--set` options, and wait until it has rolled out."""
        repository, _, tag = self.image.rpartition(":")
        _run(
            *("helm", "upgrade", "--install", "wallet", CHART, "--namespace", self.namespace),
            *("--wait", f"--timeout={HANG_S}s", "--values=-"),
            *(f"--set={each}" for each in settings),
            stdin=json.dumps(_VALUES | {"image": {"repository": repository, "tag": tag}}),
        )
        self.await_ready()

    def roll_proxies(self) -> None:
        self.kubectl("rollout", "restart", "deployment/wallet-proxy")
        self.await_ready()

    def await_ready(self) -> None:
        """Wait until all rollouts have ended, all pods are ready, and the old ones are gone."""
        self.kubectl("rollout", "status", "deployment,statefulset")
        self._await(lambda pods: len(pods) == PODS and all(map(_is_ready, pods)))

    def ewallet(self, *arguments: str) -> str:
        """Run a command in a writer's pod, and return its output. Fail unless it exits with 0."""
        return self.kubectl("exec", "wallet-writer-a-0", "--", "ewallet", *arguments)

    def pod_ids(self) -> set[str]:
        return {pod["metadata"]["uid"] for pod in self._get("pods")["items"]}

    def passwords(self) -> dict[str, str]:
        return dict(self._get("secret/wallet-passwords")["data"])

    # --- nodes ---

    def busiest_node(self) -> str:
        """Return the node with the most pods, other than the one to which clients connect."""
        nodes = [pod["spec"]["nodeName"] for pod in self._get("pods")["items"]]
        return str(max(sorted(set(nodes) - {self._entry_node}), key=nodes.count))

    @contextmanager
    def cordoned(self, node: str) -> Iterator[None]:
        self.kubectl("cordon", node)
        try:
            yield
        finally:
            self.kubectl("uncordon", node)

    def drain(self, node: str) -> None:
        """Evict the pods of every release `wallet` from a node, within their disruption budgets."""
        ours = "app.kubernetes.io/name=ewallet,app.kubernetes.io/instance=wallet"
        self.kubectl("drain", node, "--delete-emptydir-data", f"--pod-selector={ours}")

    @contextmanager
    def cut_off(self, node: str) -> Iterator[None]:
        """Drop all of a node's network traffic."""
        _run_variable("K8S_CUT_OFF", node)
        try:
            yield
        finally:
            _run_variable("K8S_RECONNECT", node)

    def await_noticed(self, node: str) -> None:
        """Wait until Kubernetes has marked the pods of a lost node as not ready."""
        self._await(
            lambda pods: not any(_is_ready(pod) for pod in pods if pod["spec"]["nodeName"] == node)
        )

    # --- commands ---

    def kubectl(self, *arguments: str) -> str:
        return _run("kubectl", "--namespace", self.namespace, *arguments)

    def _get(self, what: str) -> Any:
        return json.loads(self.kubectl("get", what, "--output=json"))

    def _await(self, condition: Callable[[list[Any]], bool]) -> None:
        deadline_s = time.monotonic() + HANG_S
        while not condition(self._get("pods")["items"]):
            if time.monotonic() > deadline_s:
                raise TimeoutError(self.kubectl("get", "pods", "--output=wide"))
            time.sleep(2)


def _is_ready(pod: Any) -> bool:
    conditions = {each["type"]: each["status"] for each in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def _run_variable(variable: str, argument: str) -> None:
    _run("sh", "-c", os.environ[variable].replace("{}", argument))


def _run(*command: str | Path, stdin: str = "") -> str:
    done = subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=HANG_S + 60, check=False
    )
    assert done.returncode == 0, f"{' '.join(map(str, command))}:\n{done.stdout}{done.stderr}"
    return done.stdout
