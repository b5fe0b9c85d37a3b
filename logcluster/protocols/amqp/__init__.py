"""The AMQP 0-9-1 listener. It translates connections and channels into the requests of `broker.requests.routing`.

`confirms`, `content`, `prefetch` and `unsettled` hold state and do no I/O. `link` owns the socket.
"""
