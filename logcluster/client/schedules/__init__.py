"""The client side of delayed records."""
