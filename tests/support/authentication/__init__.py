"""Users, tokens and a token issuer."""
