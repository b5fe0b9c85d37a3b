"""Fakes, fixtures and small worlds that tests of several folders share."""
