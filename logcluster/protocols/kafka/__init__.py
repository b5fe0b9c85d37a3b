"""The Kafka protocol listener. It translates Kafka requests into the calls of `broker.requests`.

`listener` accepts connections, `connection` reads requests and sends responses in order, and `codec` encodes and
decodes messages. The other modules handle the APIs of one subject each and list the versions that they serve:
producing, fetching and metadata at this level, the rest in `admin`, `groups`, `share` and `transactions`.
"""
