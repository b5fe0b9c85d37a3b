"""Subscribe: `stream` runs the call, `reader` fetches its records, and `progress` and `member` keep its place."""
