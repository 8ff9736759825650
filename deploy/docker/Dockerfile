# syntax=docker/dockerfile:1
# One image for placement drivers, stores and tools. From the root of the repository:
#   docker build -f deploy/docker/Dockerfile -t yadkv:0.5.0 .
ARG RUST_VERSION=1.95
ARG DEBIAN=bookworm

FROM rust:${RUST_VERSION}-slim-${DEBIAN} AS build
# The build dependencies, as in the Makefile.
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends build-essential clang libclang-dev pkg-config \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# The cache mounts keep RocksDB and the other dependencies between builds.
RUN --mount=type=cache,target=/usr/local/cargo/registry,sharing=locked \
    --mount=type=cache,target=/root/.cache/yadkv,sharing=locked \
    --mount=type=cache,target=/src/target,sharing=locked \
    xtask/scripts/jemalloc && xtask/scripts/rocksdb \
    && cargo build --profile dist --locked --package yadkv \
    && install -D --target-directory /out target/dist/yadkv target/dist/yadkv-bench

FROM debian:${DEBIAN}-slim
ARG VERSION=0.5.0
ARG REVISION=unknown
LABEL org.opencontainers.image.title="yadkv" \
      org.opencontainers.image.description="A distributed key-value store that speaks TiKV's wire protocol" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
# hadolint ignore=DL3008
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates curl libstdc++6 tzdata \
    && rm -rf /var/lib/apt/lists/* \
    && groupadd --gid 10001 yadkv \
    && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /data --shell /usr/sbin/nologin yadkv \
    && install -d -o yadkv -g yadkv -m 0750 /data
COPY --from=build /out/yadkv /out/yadkv-bench /usr/local/bin/
COPY --chmod=0755 deploy/docker/healthcheck /usr/local/bin/healthcheck
COPY LICENSE /usr/share/doc/yadkv/copyright
USER 10001:10001
WORKDIR /data
# SIGTERM starts a graceful shutdown, in which a store transfers its leaders.
STOPSIGNAL SIGTERM
EXPOSE 2379 20160 20180
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 CMD ["healthcheck"]
ENTRYPOINT ["yadkv"]
CMD ["--help"]
