# An image that runs an embedded cluster; see docs/operations/install.md.

FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# The commit for `enfilade --version`; the build context has no repository.
ARG ENFILADE_COMMIT
# The cache mounts keep RocksDB compiled between builds.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target,sharing=locked \
    scripts/setup.sh \
    && scripts/dist.sh \
    && mkdir /package \
    && tar --extract --file dist/enfilade-*.tar.gz --directory /package --strip-components=1

FROM debian:bookworm-slim
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl libstdc++6 \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --no-create-home --home-dir /var/lib/enfilade \
        --shell /usr/sbin/nologin enfilade \
    && install -d -m 0700 -o enfilade -g enfilade /var/lib/enfilade
COPY --from=build /package/ /usr/local/

USER 10001:10001
# `up` and the admin commands use ./data by default.
WORKDIR /var/lib/enfilade
VOLUME /var/lib/enfilade
EXPOSE 9000 9001
HEALTHCHECK --interval=10s --timeout=5s --start-period=2m \
    CMD ["curl", "--fail", "--silent", "--noproxy", "*", "http://127.0.0.1:9001/health/ready"]
ENTRYPOINT ["enfilade"]
CMD ["up", "--s3", "0.0.0.0:9000", "--admin", "0.0.0.0:9001"]
