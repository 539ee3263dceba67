# A node as an image of one program: the binary, linked statically, and nothing beside it but
# licenses and an empty directory for snapshots. No shell, no package, no user database.
#
# The binary is linked with glibc, not musl, whose allocator is slower
# (perf/method.md). Since version 2.34 glibc looks names up in /etc/hosts and DNS by itself,
# without the shared libraries that static binaries needed for it before. Public authorities of
# TLS are compiled in, and all times are UTC: there is neither a file of certificates nor one of
# time zones.

FROM rust:1.100-slim AS build
# Luau, which runs the scripts of Redis clients, is C++. Python and openssl train the guided build.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends g++ openssl python3 \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /build
# RUSTFLAGS replaces the flags of .cargo/config.toml, so it repeats them.
ENV RUSTFLAGS="-C target-feature=+crt-static -C force-frame-pointers=yes"

# The dependencies, from the manifests alone: a change of sources does not build them again.
# Tables of tests and benches name files that are not here, so they are cut out.
COPY Cargo.toml Cargo.lock ./
COPY .cargo .cargo
COPY src/data/Cargo.toml src/data/Cargo.toml
COPY src/io/Cargo.toml src/io/Cargo.toml
COPY src/service/Cargo.toml src/service/Cargo.toml
COPY src/protocols/Cargo.toml src/protocols/Cargo.toml
COPY src/protocols/build.rs src/protocols/build.rs
COPY perf/Cargo.toml perf/Cargo.toml
COPY tests/support/Cargo.toml tests/support/Cargo.toml
RUN sed -i -E '/^\[\[(test|bench)/,/^$/d' Cargo.toml \
    && mkdir -p perf/src src/hypercache \
    && echo 'fn main() {}' > src/hypercache/main.rs \
    && for crate in src/*/; do touch "$crate/lib.rs"; done \
    && touch perf/src/lib.rs tests/support/lib.rs \
    && rustc --print host-tuple > /target \
    && cargo build --profile dist --locked --bin hypercache --target "$(cat /target)"

# With their times as they are, the sources might be older than what was built just now.
# A node serves its runbooks itself.
COPY docs/operations.md docs/operations.md
COPY build.rs build.rs
COPY src src
COPY deploy/release/guided deploy/release/rustc-wrapper deploy/release/train deploy/release/
# With false, the node is compiled once and not trained. It then takes about a tenth more CPU.
ARG GUIDED=true
# The commit that --version names.
ARG REVISION
RUN find src -name '*.rs' -exec touch {} + \
    && export BUILD_COMMIT="$REVISION" \
    && case "$GUIDED" in \
        true) rustup component add llvm-tools && deploy/release/guided "$(cat /target)" ;; \
        false) cargo build --profile dist --locked --bin hypercache --target "$(cat /target)" ;; \
        *) echo "GUIDED must be true or false" >&2 && false ;; \
    esac \
    && mv "target/$(cat /target)/dist/hypercache" /hypercache \
    && /hypercache --version \
    && mkdir /snapshots

# deploy/release/publish builds only this stage, and supplies the files that it copies from `build`.
FROM scratch
ARG SOURCE
ARG REVISION
ARG VERSION=0.13.0
LABEL org.opencontainers.image.title="hypercache" \
      org.opencontainers.image.description="A distributed in-memory cache node: thread per core, HTTP/1.1, replicated" \
      org.opencontainers.image.licenses="MIT OR Apache-2.0" \
      org.opencontainers.image.source="${SOURCE}" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
COPY LICENSE-MIT LICENSE-APACHE THIRD-PARTY.txt /licenses/
# glibc is part of the static binary.
COPY --from=build /usr/share/doc/libc6/copyright /licenses/glibc
COPY --from=build /usr/share/common-licenses/LGPL-2.1 /licenses/LGPL-2.1
# A new named volume takes the owner of the directory that it is mounted on.
COPY --from=build --chown=65532:65532 /snapshots /var/lib/hypercache
COPY --from=build /hypercache /hypercache
USER 65532:65532
# Clients, management, peers. Without credentials, a node whose addresses are not set listens only on the loopback.
ENV HYPERCACHE_API_ADDR=:8080 HYPERCACHE_MGMT_ADDR=:8081 HYPERCACHE_DIST_ADDR=:7946
EXPOSE 8080 8081 7946
STOPSIGNAL SIGTERM
# A starting node may take a while to load its snapshot and copy its data from its peers.
HEALTHCHECK --interval=10s --timeout=5s --start-period=2m CMD ["/hypercache", "health"]
ENTRYPOINT ["/hypercache"]
