"""Plans the metadata of a cluster whose quorum is rebuilt from one voter (docs/adr/0042). Pure."""
