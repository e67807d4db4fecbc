"""Warns of the EWALLET_* variables that nothing reads, such as a misspelt EWALLET_AUTH."""

import logging
import re
import sys
from collections.abc import Mapping
from difflib import get_close_matches
from typing import Final

from infra.runtime.logs import LogFormatter

_PREFIX: Final = "EWALLET_"

SETTINGS: Final = frozenset(
    {
        "ARROW_TRANSFERS",
        "AUTH",
        "BACKUP",
        "BACKUP_CHOICE",
        "BACKUP_COPIERS",
        "BACKUP_CUTS_PER_S",
        "BACKUP_METRICS_PORT",
        "BACKUP_MOUNT_RECORD",
        "BACKUP_PROCESSES",
        "BACKUP_SECRET_FILE",
        "BACKUP_SNAPSHOTS",
        "BACKUP_WAIT",
        "CA_FILE",
        "CONFIRM_MOVE",
        "COORDINATION",
        "COORDINATION_CHOICES",
        "DATA_DIR",
        "GROUPS",
        "HTTP_DRAIN_S",
        "HTTP_HOST",
        "HTTP_HOSTS",
        "HTTP_IDLE_S",
        "HTTP_ORIGINS",
        "HTTP_PORT",
        "INSECURE",
        "JOURNAL_KEEP",
        "JWT_AUDIENCE",
        "JWT_AUDIENCE_CLAIM",
        "JWT_BACKENDS",
        "JWT_ISSUER",
        "JWT_KEYS",
        "JWT_SCOPE_CLAIMS",
        "JWT_SCOPE_PREFIX",
        "KEY",
        "LOG_FORMAT",
        "LOG_TO_STDERR",
        "NATS_CA_FILE",
        "NATS_MONITOR_URL",
        "NATS_PASSWORD_FILE",
        "NATS_SERVER",
        "NATS_URL",
        "OWNER_ACCOUNTS",
        "OWNER_HOLDS",
        "PARTITIONS",
        "PROXIES",
        "RATE",
        "READY_FILE",
        "REPLICAS",
        "SERVES",
        "SNAPSHOT_EVENTS",
        "TIMEOUT",
        "TLS_CERT",
        "TLS_CONNECTIONS",
        "TLS_KEY",
        "URL",
        "WEBHOOK_SECRET",
        "WRITERS",
        "WRITER_NAME",
    }
)
"""What the services and commands read, without the prefix. A test compares it with the code.

Collecting the names at run time would import every service, and slow down each command.
"""

_COMPOSE_VARIABLES: Final = frozenset(
    {
        "BACKUP_FOLDER",
        "GRAFANA_IMAGE",
        "GRAFANA_PORT",
        "HEALTH_INTERVAL",
        "MONITOR_KEY_FILE",
        "NATS_IMAGE",
        "PORT",
        "PROMETHEUS_IMAGE",
        "PROMETHEUS_PORT",
        "PYTHON_IMAGE",
        "TAG",
    }
)
"""What only docker-compose.yml reads. An operator's shell may export these."""

_SERVICE_LINK: Final = re.compile(r"_(SERVICE_HOST|SERVICE_PORT|PORT_\d+_(TCP|UDP|SCTP))(_|$)")
_LINK_SCHEMES: Final = ("tcp://", "udp://", "sctp://")


def unread_variables(environment: Mapping[str, str]) -> list[str]:
    """Return the names of the EWALLET_* variables that nothing reads. An empty one is unset."""
    known = SETTINGS | _COMPOSE_VARIABLES
    return sorted(
        name
        for name, value in environment.items()
        if name.startswith(_PREFIX)
        and value
        and name.removeprefix(_PREFIX) not in known
        and not _is_service_link(name, value)
    )


def _is_service_link(name: str, value: str) -> bool:
    """Return whether Kubernetes set a variable for a Service, such as one named `ewallet-proxy`."""
    if name.endswith("_PORT") and value.startswith(_LINK_SCHEMES):
        return True
    return _SERVICE_LINK.search(name) is not None


def warn_of_unread_variables(environment: Mapping[str, str], command: str) -> None:
    """Write a warning for each to stderr, in the log's format. No value is shown: it may be secret.

    The log itself isn't set up here, because each service does that under its own name.
    """
    formatter = LogFormatter(command, is_json=environment.get("EWALLET_LOG_FORMAT") == "json")
    for name in unread_variables(environment):
        similar = get_close_matches(name.removeprefix(_PREFIX), SETTINGS, n=1, cutoff=0.75)
        advice = "See docs/reference/settings.md."
        if similar:
            advice = f"Did you mean {_PREFIX}{similar[0]}?"
        message = f"{name} is not a setting, and has no effect. {advice}"
        record = logging.LogRecord("ewallet", logging.WARNING, __file__, 0, message, None, None)
        sys.stderr.write(f"{formatter.format(record)}\n")
