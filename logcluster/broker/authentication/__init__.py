"""Authentication with passwords, tokens and certificates, for every listener."""
