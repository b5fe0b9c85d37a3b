"""Ports for tests that start nodes the way `logcluster dev up` numbers them."""

import random

from logcluster.testing.devcluster.layout import FREE_PORT_FIRST, FREE_PORT_LAST, PORT_STEP, port_is_free
from logcluster.testing.devcluster.port_claims import claim_port

HOST = "127.0.0.1"


def free_base_port(nodes=3):
    """Return the first of ten ports for each node, which are free and which no other test chooses."""
    generator = random.Random()
    while True:
        first = generator.randrange(FREE_PORT_FIRST, FREE_PORT_LAST, PORT_STEP)
        ports = range(first, first + nodes * PORT_STEP)
        if all(port_is_free(HOST, port) for port in ports) and all(claim_port(HOST, one) for one in ports[::PORT_STEP]):
            return first
