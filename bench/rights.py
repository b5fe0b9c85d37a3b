"""Measures the cost of an authorization decision and of an ACL change.

    python bench/rights.py [--rules 10000] [--users 500]

Every user has rules for names and for prefixes, and some deny. Each figure is the median of many rounds, so that
neighbours on the machine do not matter much.
"""

from __future__ import annotations

import argparse
import json
import statistics
import time
from collections.abc import Callable
from random import Random

from logcluster.broker.requests.access import Access, Operation
from logcluster.core.metadata.rights_image import RightsImage
from logcluster.core.rights.authorizer import Authorizer, Question
from logcluster.model.caller import Caller
from logcluster.model.rights import Acl, AclOperation, PatternType, Permission, ResourceType, User

ROUNDS = 31
CALLS_PER_ROUND = 2_000


def rules(count: int, users: int, random: Random) -> dict[Acl, None]:
    """Rules of every kind, in no order."""
    acls: dict[Acl, None] = {}
    while len(acls) < count:
        pattern_type = random.choice(tuple(PatternType))
        name = f"{'team' * random.randint(1, 4)}-{random.randrange(count)}"
        acls[
            Acl(
                principal=f"User:user-{random.randrange(users)}",
                host="*",
                permission=Permission.DENY if random.random() < 0.1 else Permission.ALLOW,
                operation=random.choice((AclOperation.READ, AclOperation.WRITE, AclOperation.ALL)),
                resource_type=ResourceType.TOPIC,
                pattern_type=pattern_type,
                resource_name=name[: random.randint(4, len(name))] if pattern_type is PatternType.PREFIXED else name,
            )
        ] = None
    return acls


def median_us(work: Callable[[], object], *, calls: int = 1) -> float:
    """Of one call."""
    rounds = []
    for _ in range(ROUNDS):
        began = time.perf_counter()
        for _ in range(calls):
            work()
        rounds.append((time.perf_counter() - began) / calls * 1e6)
    return round(statistics.median(rounds), 3)


def measure(count: int, users: int) -> dict[str, float]:
    random = Random(1)
    boss = {"boss": User(name="boss", is_super=True)}
    acls = rules(count, users, random)
    mine = Acl(
        "User:user-0", "*", Permission.ALLOW, AclOperation.WRITE, ResourceType.TOPIC, PatternType.PREFIXED, "orders"
    )
    rights = RightsImage(users=boss, acls={**acls, mine: None})
    access = Access(rights=lambda: rights)
    caller = Caller(principal="user-0", listener="lane", address="10.0.0.7", client_id="shop")
    question = Question("user-0", (), "10.0.0.7", AclOperation.WRITE, ResourceType.TOPIC, "orders-eu")
    authorizer = Authorizer(rights)
    access.check(caller, Operation.WRITE_TOPIC, "orders-eu")
    states = [RightsImage(users=boss, acls=acls), rights]
    changing = Authorizer(rights)
    changing.decide(question)

    def change() -> None:
        states.reverse()
        changing.follow(states[0])
        changing.decide(question)

    return {
        "rules": len(rights.acls),
        "check_us": median_us(lambda: access.check(caller, Operation.WRITE_TOPIC, "orders-eu"), calls=CALLS_PER_ROUND),
        "first_check_us": median_us(lambda: authorizer.decide(question), calls=CALLS_PER_ROUND),
        "change_us": median_us(change),
        "start_us": median_us(lambda: Authorizer(rights).decide(question)),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--rules", type=int, default=10_000)
    parser.add_argument("--users", type=int, default=500)
    options = parser.parse_args()
    print(json.dumps(measure(options.rules, options.users)))


if __name__ == "__main__":
    main()
