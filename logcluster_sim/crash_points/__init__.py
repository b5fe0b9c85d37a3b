"""Crashes short whole-cluster runs at every disk operation. See docs/development/crash-points.md."""
