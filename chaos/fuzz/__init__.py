"""Bad input for every parser of this project's own: `python -m chaos.fuzz`. See docs/development/testing.md."""
