"""Apache Kafka clients in a simulated world, which use the Kafka listeners of the nodes.

They are written from the protocol specification. kafka-python encodes the requests and decodes the responses, which
cross-checks this project's codec. The clients handle errors, retries and sequences as real clients do.

    connection, cluster     requests with correlation ids; the leaders of partitions
    producer, fetcher       an idempotent producer; fetching for one assignment
    member                  a member of a classic group
    transactions            a transactional producer, before and after KIP-890
    group_turns             the group that Kafka clients and native clients use alternately
    producing, consuming, grouping, transferring, chaining    the workload's actors, which record the history
"""
