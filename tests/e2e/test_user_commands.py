"""`logcluster user` and `acl` on a real broker: first user, rule, refusal, another password."""

from __future__ import annotations

import json
from pathlib import Path
from subprocess import CompletedProcess

import pytest
from e2e_support import run_cli

from logcluster.testing import Cluster

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(180)]


def test_from_the_first_user_on_a_right_is_needed(tmp_path: Path) -> None:
    with Cluster.sync(brokers=1) as cluster:

        def cli(*words: str, user: str = "", code: int = 0, typed: bytes = b"") -> CompletedProcess[str]:
            login = ("--user", user, "--password-file", str(tmp_path / user)) if user else ()
            done = run_cli(*words, *login, bootstrap=cluster.bootstrap, standard_input=typed)
            assert done.returncode == code, f"{words}\n{done.stdout}\n{done.stderr}"
            return done

        for name in ("admin", "billing"):
            (tmp_path / name).write_text(f"password of {name}\n")
        cli("topic", "create", "orders", "--partitions", "1")
        made = cli("user", "create", "admin", "--keep-open", "--new-password-file", str(tmp_path / "admin"))
        assert "created super user admin" in made.stdout
        cli("produce", "orders", typed=b"from before")  # nobody said who that is, and it goes on
        cli("acl", "rm", "User:*", "--yes", user="admin")
        refused = cli("produce", "orders", typed=b"too late", code=1)
        assert "--user" in refused.stderr + cli("doctor", code=1).stdout

        cli("user", "create", "billing", user="admin", typed=b"password of billing\n")
        cli("acl", "add", "billing", "--operation", "read", "--topic", "orders", user="admin")
        read = cli("consume", "orders", "--until", "end", user="billing")
        assert read.stdout.split("\n")[0] == "from before"
        denied = cli("produce", "orders", user="billing", typed=b"x", code=1)
        assert "user 'billing' lacks the write permission on topic 'orders'" in denied.stderr
        denied = cli("user", "create", "eve", "--no-password", user="billing", code=1)
        assert "user 'billing' lacks the alter permission on the cluster" in denied.stderr
        answers = json.loads(
            cli("acl", "check", "billing", "--operation", "read,write", "--topic", "orders", "-o", "json",
                user="admin", code=1).stdout
        )  # fmt: skip
        assert [answer["allowed"] for answer in answers] == [True, False]
        assert answers[0]["rule"]["principal"] == "User:billing"

        cli("user", "passwd", "billing", user="admin", typed=b"another one\n")
        assert "AuthenticationFailed" in cli("topic", "ls", user="billing", code=1).stderr
        (tmp_path / "billing").write_text("another one\n")
        assert "orders" in cli("topic", "ls", user="billing").stdout
