"""Parts of a broker with fakes around them."""
