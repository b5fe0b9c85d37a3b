"""A Celery application that is configured for reliability, and its worker.

    python -m chaos.foreign.celery_app NAME PARENT_PID QUEUE URL CA_FILE USER PASSWORD_FILE

The worker prints one JSON line for each task that it runs: the task's argument and its `redelivered` flag.
"""

from __future__ import annotations

import json
import os
import ssl
import sys
from typing import Any, Final
from urllib.parse import quote

from celery import Celery
from kombu.entity import Exchange, Queue
from kombu.transport.native_delayed_delivery import (
    bind_queue_to_native_delayed_delivery_exchange,
    declare_native_delayed_delivery_exchanges_and_queues,
)

from chaos.identity import Identity
from chaos.parents import die_with_parent

TASK: Final = "report"
CONFIRM_TIMEOUT_S: Final = 10


def make_app(queue: str, url: str, identity: Identity) -> Any:
    """An application with one quorum queue. Its topic exchange makes Celery delay tasks in the broker."""
    app = Celery("chaos", set_as_current=False)
    app.conf.update(
        broker_url=url,
        broker_transport_options={"confirm_publish": True},
        broker_connection_max_retries=None,
        task_queues=[Queue(queue, Exchange(queue, "topic"), queue, queue_arguments={"x-queue-type": "quorum"})],
        task_default_queue=queue,
        task_default_queue_type="quorum",
        task_acks_late=True,
        task_ignore_result=True,
        task_publish_retry=False,  # the workload retries, so that each attempt is in the history
        worker_cancel_long_running_tasks_on_connection_loss=False,
        worker_prefetch_multiplier=20,
    )
    if identity.ca_file:
        app.conf.broker_use_ssl = {"ca_certs": identity.ca_file, "cert_reqs": ssl.CERT_REQUIRED}
    if identity.user:
        app.conf.update(broker_url=url.replace("://", f"://{identity.user}:{quote(identity.password(), safe='')}@"))
    app.task(_report, name=TASK, bind=True, shared=False)
    return app


def declare(app: Any) -> None:
    """Declare the queue and the delay levels, as a worker does when it starts."""
    (queue,) = app.conf.task_queues
    with app.connection_for_write() as connection:
        queue(connection.default_channel).declare()
        declare_native_delayed_delivery_exchanges_and_queues(connection, "quorum")
        bind_queue_to_native_delayed_delivery_exchange(connection, queue)


def _report(task: Any, message: str) -> None:
    # Celery redirects `sys.stdout` to its log.
    os.write(1, json.dumps([message, task.request.delivery_info["redelivered"]]).encode() + b"\n")


if __name__ == "__main__":
    name, parent, queue_name, broker_url, ca_file, user, password_file = sys.argv[1:]
    die_with_parent(int(parent))
    arguments = ["--quiet", "worker", "--pool=solo", "--loglevel=warning", f"--hostname={name}@chaos"]
    make_app(queue_name, broker_url, Identity(ca_file=ca_file, user=user, password_file=password_file)).worker_main(
        arguments
    )
