# Three nodes on one machine, on a private network:
#   docker compose -f deploy/compose.yaml up --build --detach --wait
#   docker compose -f deploy/compose.yaml exec logcluster-0 logcluster cluster health
#   docker compose -f deploy/compose.yaml down            # keeps the volumes; --volumes deletes them
# Brokers advertise their container names, so clients must run on the same network.
name: logcluster

x-node: &node
  image: logcluster:0.6.0
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  environment: &environment
    LOGCLUSTER_CLUSTER_ID: compose
    LOGCLUSTER_QUORUM_VOTERS: 0@logcluster-0:7071,1@logcluster-1:7071,2@logcluster-2:7071
  read_only: true
  tmpfs:
    - /tmp:size=64m
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]
  networks: ["cluster"]
  restart: unless-stopped
  # Controlled shutdown: 10 s to move partition leadership, 2 s for the quorum, and the rest to close the logs.
  stop_grace_period: 30s
  healthcheck:
    test:
      - CMD
      - python
      - -c
      - import urllib.request as r; r.urlopen("http://127.0.0.1:7072/readyz", timeout=2)
    interval: 2s
    timeout: 3s
    retries: 3
    start_period: 60s

services:
  logcluster-0:
    <<: *node
    hostname: logcluster-0
    environment:
      <<: *environment
      LOGCLUSTER_LISTENERS_ADVERTISED_HOST: logcluster-0
    volumes: ["data-0:/var/lib/logcluster"]
  logcluster-1:
    <<: *node
    hostname: logcluster-1
    environment:
      <<: *environment
      LOGCLUSTER_LISTENERS_ADVERTISED_HOST: logcluster-1
    volumes: ["data-1:/var/lib/logcluster"]
  logcluster-2:
    <<: *node
    hostname: logcluster-2
    environment:
      <<: *environment
      LOGCLUSTER_LISTENERS_ADVERTISED_HOST: logcluster-2
    volumes: ["data-2:/var/lib/logcluster"]

networks:
  cluster:

volumes:
  data-0:
  data-1:
  data-2:
