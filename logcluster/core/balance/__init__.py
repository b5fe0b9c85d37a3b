"""The planner that decides which replicas move where (docs/adr/0037-one-planner-for-all-moves.md)."""
