"""Whether the cluster of the current kubectl context suits `make k8s`."""

import json
import os
import secrets
import socket
import subprocess
from collections.abc import Iterator
from typing import Final

import yaml

from tests.k8s.cluster import CHART, VARIABLES, build_image, node_addresses
from tests.support.prerequisites import failure_of

_NODES_MIN: Final = 3
_NODE_PORT: Final = 30_000
_CONNECT_S_MAX: Final = 10


def kubernetes() -> Iterator[str]:
    """Yield what is missing, and what to do about it. This runs short-lived pods on every node."""
    unset = [each for each in VARIABLES if not os.environ.get(each)]
    if unset:
        yield f"Set {', '.join(unset)}: see tests/k8s/cluster.py."
    if failure := failure_of("kubectl", "wait", "--for=condition=Ready", "nodes", "--all"):
        yield f"No Kubernetes cluster is ready. Start one, and set KUBECONFIG. ({failure})"
        return
    addresses = node_addresses()
    if len(addresses) < _NODES_MIN:
        yield f"The Kubernetes cluster needs {_NODES_MIN} nodes, but has {len(addresses)}."
    for node, address in addresses.items():
        yield from _route_to_node(address)
        yield from _nats_image(node)
    if unset:
        return
    try:
        image = build_image()
    except (AssertionError, OSError, subprocess.TimeoutExpired) as error:
        yield f"The nodes can't get the wallet's image. Check Docker and K8S_LOAD_IMAGE. ({error})"
        return
    for node in addresses:
        yield from _route_from_pods(node, image)


def _route_to_node(address: str) -> Iterator[str]:
    try:
        socket.create_connection((address, _NODE_PORT), _CONNECT_S_MAX).close()
    except ConnectionRefusedError:
        pass  # the node has responded
    except OSError as error:
        yield f"The node ports of {address} are unreachable. Add a route to them. ({error})"


def _nats_image(node: str) -> Iterator[str]:
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    image = "{repository}:{tag}".format_map(values["nats"]["image"])
    if failure := _failure_of_pod(node, image, "sh", "-c", "nats-server --version"):
        yield f"{node} can't run {image}. Load it with the command in K8S_LOAD_IMAGE. ({failure})"


def _route_from_pods(node: str, image: str) -> Iterator[str]:
    host = os.environ["K8S_HOST"]
    try:
        listener = socket.create_server((host, 0))
    except OSError:
        yield f"K8S_HOST is {host}. Set it to an address of this machine that pods can reach."
        return
    with listener:
        connect = f"socket.create_connection({listener.getsockname()}, {_CONNECT_S_MAX})"
        failure = _failure_of_pod(node, image, "python", "-c", f"import socket; {connect}")
    if failure:
        yield (
            f"A pod on {node} did not reach {host}, where the tests' S3 server listens."
            f" Give this machine a route to the pods of that node. ({failure})"
        )


def _failure_of_pod(node: str, image: str, *command: str) -> str | None:
    placement = json.dumps({"apiVersion": "v1", "spec": {"nodeName": node}})
    return failure_of(
        *("kubectl", "run", f"ewallet-probe-{secrets.token_hex(4)}", f"--image={image}"),
        *(f"--overrides={placement}", "--restart=Never", "--attach", "--rm", "--quiet"),
        *("--command", "--", *command),
    )
