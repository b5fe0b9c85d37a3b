"""All dashboards; `deploy/grafana/generate.py` renders them into files."""

from __future__ import annotations

from typing import Final

from deploy.grafana.dashboard_maintenance import MAINTENANCE
from deploy.grafana.dashboard_nodes import CLUSTER, NODES
from deploy.grafana.dashboard_roles import GROUPS, QUORUM, TOPICS, TRANSACTIONS

DASHBOARDS: Final = (CLUSTER, NODES, QUORUM, GROUPS, TRANSACTIONS, TOPICS, MAINTENANCE)
