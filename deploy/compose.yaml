# Three nodes on one machine, on a private network:
#   docker compose -f deploy/compose.yaml up --build --detach --wait
#   docker compose -f deploy/compose.yaml exec logcluster-0 logcluster cluster health
#   docker compose -f deploy/compose.yaml down            # keeps the volumes; --volumes deletes them
# Clients on the host connect to 127.0.0.1:7070, to port 9092 with Kafka's protocol, to 5672 with AMQP, to 1883 with
# MQTT, or to 9324 with SQS. Clients in containers on the same network connect to logcluster-0 on the same ports. The
# console is at http://127.0.0.1:7078, and the schema registry at http://127.0.0.1:7077.
name: logcluster

x-container: &container
  image: logcluster:0.15.0
  read_only: true
  cap_drop: ["ALL"]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  pull_policy: never  # the service `secret` builds the image
  depends_on:
    secret:
      condition: service_completed_successfully
  environment: &environment
    LOGCLUSTER_CLUSTER_ID: compose
    LOGCLUSTER_QUORUM_VOTERS: 0@logcluster-0:7071,1@logcluster-1:7071,2@logcluster-2:7071
    LOGCLUSTER_SECURITY_SECRET_FILE: /run/logcluster/cluster.secret
    LOGCLUSTER_EXTERNAL_HOST: 127.0.0.1
    # The ports are published on loopback only. Remove this before you publish them on another address.
    LOGCLUSTER_EXTERNAL_ALLOW_ANONYMOUS: "true"
  tmpfs:
    - /tmp:size=64m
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

x-application: &application
  <<: *container
  pull_policy: never
  depends_on:
    secret:
      condition: service_completed_successfully
  tmpfs:
    - /tmp:size=64m
  networks: ["cluster"]
  restart: unless-stopped

services:
  # Creates the cluster secret on the first start. Users can be created only if the nodes authenticate.
  secret:
    <<: *container
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    entrypoint:
      - python
      - -c
      - |
        from pathlib import Path
        from logcluster.rpc.cluster_secret import make_secret_file
        make_secret_file(Path("cluster.secret"))
    network_mode: none
    # A new volume takes its owner from this directory of the image, which is also the working directory.
    volumes: ["secret:/var/lib/logcluster"]
  logcluster-0:
    <<: *node
    hostname: logcluster-0
    environment:
      <<: *environment
      LOGCLUSTER_LISTENERS_ADVERTISED_HOST: logcluster-0
      LOGCLUSTER_EXTERNAL_ADVERTISED_GRPC_PORT: "7070"
      LOGCLUSTER_EXTERNAL_ADVERTISED_LANE_PORT: "7071"
      LOGCLUSTER_EXTERNAL_ADVERTISED_KAFKA_PORT: "9092"
    ports:
      - "127.0.0.1:7070:7170"
      - "127.0.0.1:7071:7171"
      - "127.0.0.1:9092:9192"
      - "127.0.0.1:5672:5772"
      - "127.0.0.1:1883:1983"
      - "127.0.0.1:9324:9424"
    volumes: ["data-0:/var/lib/logcluster", "secret:/run/logcluster:ro"]
  logcluster-1:
    <<: *node
    hostname: logcluster-1
    environment:
      <<: *environment
      LOGCLUSTER_LISTENERS_ADVERTISED_HOST: logcluster-1
      LOGCLUSTER_EXTERNAL_ADVERTISED_GRPC_PORT: "7080"
      LOGCLUSTER_EXTERNAL_ADVERTISED_LANE_PORT: "7081"
      LOGCLUSTER_EXTERNAL_ADVERTISED_KAFKA_PORT: "9102"
    ports:
      - "127.0.0.1:7080:7170"
      - "127.0.0.1:7081:7171"
      - "127.0.0.1:9102:9192"
      - "127.0.0.1:5682:5772"
      - "127.0.0.1:1893:1983"
      - "127.0.0.1:9334:9424"
    volumes: ["data-1:/var/lib/logcluster", "secret:/run/logcluster:ro"]
  logcluster-2:
    <<: *node
    hostname: logcluster-2
    environment:
      <<: *environment
      LOGCLUSTER_LISTENERS_ADVERTISED_HOST: logcluster-2
      LOGCLUSTER_EXTERNAL_ADVERTISED_GRPC_PORT: "7090"
      LOGCLUSTER_EXTERNAL_ADVERTISED_LANE_PORT: "7091"
      LOGCLUSTER_EXTERNAL_ADVERTISED_KAFKA_PORT: "9112"
    ports:
      - "127.0.0.1:7090:7170"
      - "127.0.0.1:7091:7171"
      - "127.0.0.1:9112:9192"
      - "127.0.0.1:5692:5772"
      - "127.0.0.1:1903:1983"
      - "127.0.0.1:9344:9424"
    volumes: ["data-2:/var/lib/logcluster", "secret:/run/logcluster:ro"]
  console:
    <<: *application
    command: ["console"]
    environment:
      LOGCLUSTER_BOOTSTRAP: logcluster-0:7070,logcluster-1:7070,logcluster-2:7070
      LOGCLUSTER_CONSOLE_HOST: 0.0.0.0
      LOGCLUSTER_CONSOLE_ALLOW_HOST: console
      # The port is published on loopback only. Remove this before you publish it on another address.
      LOGCLUSTER_CONSOLE_ALLOW_ANONYMOUS: "true"
      LOGCLUSTER_REGISTRY_URL: http://registry:7077
    ports: ["127.0.0.1:7078:7078"]
    healthcheck:
      test:
        - CMD
        - python
        - -c
        - import urllib.request as r; r.urlopen("http://127.0.0.1:7078/healthz", timeout=2)
      interval: 10s
      timeout: 3s
      retries: 3
      start_period: 60s
  registry:
    <<: *application
    command: ["registry"]
    environment:
      LOGCLUSTER_BOOTSTRAP: logcluster-0:7070,logcluster-1:7070,logcluster-2:7070
      # With the cluster secret, it keeps working when the first user is created.
      LOGCLUSTER_USER: "__node"
      LOGCLUSTER_PASSWORD_FILE: /run/logcluster/cluster.secret
      LOGCLUSTER_REGISTRY_HOST: 0.0.0.0
      LOGCLUSTER_REGISTRY_ALLOW_HOST: registry
      # The port is published on loopback only. Remove this before you publish it on another address.
      LOGCLUSTER_REGISTRY_ALLOW_ANONYMOUS: "true"
    ports: ["127.0.0.1:7077:7077"]
    volumes: ["secret:/run/logcluster:ro"]
    healthcheck:
      test:
        - CMD
        - python
        - -c
        - import urllib.request as r; r.urlopen("http://127.0.0.1:7077/healthz", timeout=2)
      interval: 10s
      timeout: 3s
      retries: 3
      start_period: 60s

networks:
  cluster:

volumes:
  secret:
  data-0:
  data-1:
  data-2:
