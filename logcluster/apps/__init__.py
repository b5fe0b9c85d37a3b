"""Applications that run on the public client and import no server code."""
