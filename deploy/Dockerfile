# syntax=docker/dockerfile:1
# From the checkout: docker build -f deploy/Dockerfile -t logcluster:0.3.0 .
# The image of a node, and a toolbox: `docker run --rm logcluster:0.3.0 topic ls --bootstrap ...`.
#
# The default base is a version's tag; pin it by digest for builds that can be repeated:
#   --build-arg BASE_IMAGE=python:3.13-slim-bookworm@sha256:...
ARG BASE_IMAGE=python:3.13-slim-bookworm

FROM ${BASE_IMAGE} AS build
ENV PIP_NO_CACHE_DIR=1 PIP_DISABLE_PIP_VERSION_CHECK=1 PYTHONDONTWRITEBYTECODE=1
WORKDIR /build
RUN python -m venv /opt/logcluster
# For the compiled modules (docs/installation.md); nothing of it goes into the image.
RUN apt-get update && apt-get install --yes --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/*
# What is locked comes first: the layer stays while only our code changes.
COPY requirements/server.txt requirements/server.txt
RUN /opt/logcluster/bin/python -m pip install --require-hashes --only-binary :all: -r requirements/server.txt
COPY pyproject.toml hatch_build.py README.md CHANGELOG.md ./
COPY logcluster logcluster
COPY proto proto
COPY deploy/k8s deploy/k8s
# The busiest modules are compiled, unless --build-arg LOGCLUSTER_COMPILE=0 says otherwise. pip gives the build an
# environment of its own.
ARG LOGCLUSTER_COMPILE=1
RUN LOGCLUSTER_COMPILE=$LOGCLUSTER_COMPILE /opt/logcluster/bin/python -m pip wheel --no-deps --wheel-dir /build/dist . \
 && /opt/logcluster/bin/python -m pip install --no-deps /build/dist/logcluster-*.whl \
 && /opt/logcluster/bin/python -m pip uninstall --yes pip \
 && /opt/logcluster/bin/python -m compileall -q /opt/logcluster/lib \
 && mkdir -p /data && chown 10001:10001 /data

FROM ${BASE_IMAGE}
# A user without name, home or shell; the same number as in deploy/k8s.
COPY --from=build /opt/logcluster /opt/logcluster
COPY --from=build --chown=10001:10001 /data /var/lib/logcluster
# Defaults of a container; the environment wins over them, and Kubernetes mounts its own over them.
COPY deploy/k8s/base/node/node.toml /etc/logcluster/node.toml
# Nothing is written outside of /var/lib/logcluster and /tmp: run it with a read-only root filesystem.
ENV PATH=/opt/logcluster/bin:$PATH \
    PYTHONDONTWRITEBYTECODE=1 \
    PYTHONUNBUFFERED=1 \
    HOME=/tmp \
    LOGCLUSTER_CONFIG=/etc/logcluster/node.toml
USER 10001:10001
WORKDIR /var/lib/logcluster
VOLUME /var/lib/logcluster
EXPOSE 7070 7071 7072 9092
# SIGTERM hands over leaderships and closes the logs.
STOPSIGNAL SIGTERM
ENTRYPOINT ["logcluster"]
CMD ["serve"]
