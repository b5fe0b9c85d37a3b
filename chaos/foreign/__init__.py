"""Clients of Apache Kafka at work, each in a process and in a language of its own, and asked the same things.

A program is started with the addresses of brokers. `KAFKA_USER` and `KAFKA_PASSWORD`, if they are set, are who it is
(SCRAM-SHA-256); `KAFKA_CA_FILE` is whom it trusts, over TLS. It reads requests from standard input, one JSON object a
line, and answers each with a line: `{"ok": …}`, or `{"error": "what the client says"}`. `do` names what is to be done:

    send       topic, records, compression        -> for each record its offset, or what went wrong
    read       topic, partitions, count, isolation -> so many records, from the beginning, in order of each partition
    join       group, topic, protocol, id         -> becomes a member; `protocol`: classic, or consumer (KIP-848);
                                                     `id`: of its transactions
    poll                                          -> {records, moved, assigned}: within half a second
    commit     offsets                            -> as a member
    leave
    transact   topic, records, offsets, commit    -> as the member: writes, commits offsets, ends the transaction
    abort                                         -> aborts the transaction after `transact` has failed
    create     topic, partitions                  (replicas: the cluster's default)
    partitions topic                              -> how many
    grow       topic, partitions
    configure  topic, name, value
    configured topic, name                        -> the value
    truncate   topic, partition, offset
    ends       topic, partitions                  -> first and next offset of each
    groups                                        -> names of all groups
    committed  group, topic, partitions           -> offsets; null: none
    forget     group
    delete     topic

A record is `[partition, offset, key, value, headers, timestamp_ms]`, `offsets` are pairs of partition and offset. Keys,
values and contents of headers are bytes, each written as the character with its number (Latin-1).
`moved` has the partitions that were given to the member, or taken from it, before these records came.

A client that lacks something answers `unsupported`. `clients` says how each program is made and started.

`amqp-java`, `amqp-node`, `celery_app` and `pika_session` are clients of RabbitMQ, and `mqtt-node` and
`paho_session` are MQTT clients. `sqs-node` and `boto_client` are SQS clients. They do not take these requests.
`libraries` and `driver` build and drive logcluster's own libraries for Go, TypeScript and Java.
"""
