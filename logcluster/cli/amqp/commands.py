"""The `amqp` group, which the other modules of this package fill."""

from __future__ import annotations

from logcluster.cli.amqp import bindings, connections, definitions, exchanges, policies, queues, virtual_hosts
from logcluster.cli.command import new_group

app = new_group("Manage the exchanges, queues and connections of AMQP clients.")
app.add_typer(virtual_hosts.group, name="vhost")
app.add_typer(exchanges.group, name="exchange")
app.add_typer(queues.group, name="queue")
app.add_typer(policies.group, name="policy")
bindings.register(app)
connections.register(app)
definitions.register(app)
