"""Consuming from queues that are topics, through any broker.

The listener's side is `holders`, `attachment` and `link`. The leader's side is `leader`, `served_queue`, `stock`,
`roll_call`, `lifetimes`, `removal` and `deletion`. `durable` joins the two.
"""
