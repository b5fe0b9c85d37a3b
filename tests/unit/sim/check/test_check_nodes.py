"""node-ended: what whoever runs the nodes has written down."""

from __future__ import annotations

from hand_made import HandMade


def test_a_node_that_ended_by_itself_is_an_anomaly() -> None:
    assert HandMade().sends("a").do("client_stop", 1).names() == []
    report = HandMade().sends("a").do("node_ended", 1).do("node_ended", 2).report()
    assert report.counts == {"node-ended": 2}
    assert "node 1 exited unexpectedly" in report.anomalies[0].detail


def test_who_was_let_in_without_a_right_is_an_anomaly() -> None:
    report = HandMade().sends("a").do("let_in", "read orders-0 of broker 1").report()
    assert report.counts == {"let-in": 1}
    assert "read orders-0 of broker 1" in report.anomalies[0].detail


def test_a_wrong_result_is_an_anomaly() -> None:
    assert HandMade().sends("a").do("wrong_result", None).report().counts == {"wrong-result": 1}
