"""Bad input for every parser of this project's own: `python -m fuzz`. See docs/development/testing.md."""
