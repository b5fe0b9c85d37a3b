# syntax=docker/dockerfile:1
# Build from the repository root: docker build -f deploy/Dockerfile -t logcluster:0.15.0 .
# The image runs a node by default, or any other command: `docker run --rm logcluster:0.15.0 topic ls --bootstrap ...`.
# A node needs a cluster secret (security.secret_file), or security.open. deploy/compose.yaml has a complete example.
#
# For reproducible builds, pin the base image by digest:
#   --build-arg BASE_IMAGE=python:3.14-slim-bookworm@sha256:...
ARG BASE_IMAGE=python:3.14-slim-bookworm

FROM ${BASE_IMAGE} AS build
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PYTHONDONTWRITEBYTECODE=1
WORKDIR /build
RUN python -m venv /opt/logcluster
# The compiler for the compiled build (docs/installation.md). It is not part of the final image.
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/*
# Install the locked dependencies first, so that this layer stays cached when only the source changes.
COPY requirements/server.txt requirements/server.txt
RUN /opt/logcluster/bin/python -m pip install --require-hashes --only-binary :all: -r requirements/server.txt
COPY pyproject.toml hatch_build.py README.md CHANGELOG.md LICENSE ./
COPY logcluster logcluster
COPY logcluster_sim logcluster_sim
COPY proto proto
COPY deploy/grafana deploy/grafana
COPY deploy/helm deploy/helm
COPY deploy/k8s deploy/k8s
COPY deploy/prometheus deploy/prometheus
COPY deploy/systemd deploy/systemd
# Pass --build-arg LOGCLUSTER_COMPILE=0 to skip compilation. pip builds the wheel in an isolated environment.
ARG LOGCLUSTER_COMPILE=1
RUN LOGCLUSTER_COMPILE=$LOGCLUSTER_COMPILE /opt/logcluster/bin/python -m pip wheel --no-deps --wheel-dir /build/dist . \
 && /opt/logcluster/bin/python -m pip install --no-deps /build/dist/logcluster-*.whl \
 && /opt/logcluster/bin/python -m pip uninstall --yes pip \
 && /opt/logcluster/bin/python -m compileall -q /opt/logcluster/lib \
 && mkdir -p /data && chown 10001:10001 /data

FROM ${BASE_IMAGE}
# User 10001 has no name, home directory or shell. deploy/k8s uses the same ID.
COPY --from=build /opt/logcluster /opt/logcluster
COPY --from=build --chown=10001:10001 /data /var/lib/logcluster
# deploy/compose.yaml fills volumes here, and a new volume takes its owner from the image's directory.
COPY --from=build --chown=10001:10001 /data /mnt/secret
COPY --from=build --chown=10001:10001 /data /mnt/ca
COPY LICENSE /usr/share/licenses/logcluster/LICENSE
# Default settings. Environment variables override them, and Kubernetes mounts its own file here.
COPY deploy/k8s/base/node/node.toml /etc/logcluster/node.toml
# The node writes only to /var/lib/logcluster and /tmp, so the root file system can be read-only.
ENV PATH=/opt/logcluster/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1 \
    HOME=/tmp \
    LOGCLUSTER_CONFIG=/etc/logcluster/node.toml
USER 10001:10001
WORKDIR /var/lib/logcluster
VOLUME /var/lib/logcluster
# gRPC, lane, HTTP, Kafka, AMQP, MQTT and SQS, then the external listeners for all of them except HTTP.
EXPOSE 7070 7071 7072 9092 5672 1883 9324 7170 7171 9192 5772 1983 9424
# On SIGTERM, the node hands over partition leadership and closes the logs.
STOPSIGNAL SIGTERM
ENTRYPOINT ["logcluster"]
CMD ["serve"]
