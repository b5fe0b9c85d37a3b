"""Runs a logcluster cluster until its input ends: `host DIRECTORY EVENT_LOOP`.

It is a process of its own because a cluster uses the build that its parent has imported.
"""

from __future__ import annotations

import json
import sys

from logcluster.testing import Cluster


def main(directory: str, event_loop: str) -> None:
    with Cluster.sync(directory=directory, settings={"node": {"event_loop": event_loop}}) as cluster:
        pids = [cluster.pid(broker_id) for broker_id in cluster.broker_ids]
        addresses = {"kafka": cluster.kafka_bootstrap, "native": cluster.bootstrap, "amqp": cluster.amqp_urls}
        print(json.dumps({"pids": pids, **addresses}), flush=True)
        sys.stdin.read()
        for broker_id in cluster.broker_ids:
            cluster.kill(broker_id)  # a clean shutdown would sync data that is about to be deleted


if __name__ == "__main__":
    main(*sys.argv[1:])
