# Builds Kvorum in one image, and copies it to a runtime image without a shell or package manager.
#
#   docker build --file docker/Dockerfile --tag kvorum .
#
# BUILDER_IMAGE must be Debian 12 with a Rust toolchain, RUNTIME_IMAGE any image with glibc and libstdc++. Without
# access to an image registry, docker/stand-ins builds images with these names from Debian packages.
ARG BUILDER_IMAGE=docker.io/library/rust:1.100-bookworm
ARG RUNTIME_IMAGE=gcr.io/distroless/cc-debian13

# The workspace with empty sources. It changes only with the manifests, or when a program, library or test is added.
FROM ${BUILDER_IMAGE} AS manifests
WORKDIR /kvorum
COPY . .
RUN mkdir /manifests \
 && find . \( -name Cargo.toml -o -name lib.rs -o -name main.rs -o -name build.rs -o -path '*/src/bin/*.rs' \
      -o -path './tests/rust-client/*.rs' \) -exec cp --parents --target-directory /manifests {} + \
 && echo '#![allow(warnings)] fn main() {}' | tee $(find /manifests -name '*.rs') \
 && cp --parents Cargo.lock .cargo/config.toml .ci/dist .ci/jobs .ci/prepare .ci/rocksdb /manifests

FROM ${BUILDER_IMAGE} AS builder
# Compiling RocksDB takes minutes, so it has its own layer, which depends only on the manifest and
# Cargo.lock. The temporary package contains just enough for `.ci/prepare` to compile RocksDB and cache the library.
WORKDIR /rocksdb
COPY .ci/jobs .ci/prepare .ci/rocksdb .ci/
COPY Cargo.toml Cargo.lock ./
RUN guest="$(grep '^rocksdb = ' Cargo.toml)" \
 && printf '[package]\nname = "rocksdb-alone"\nversion = "0.0.0"\nedition = "2024"\n[lib]\npath = "lib.rs"\n[dependencies]\n%s\n' "$guest" > Cargo.toml \
 && touch lib.rs \
 && .ci/prepare build > /dev/null
# `on` adds profile-guided optimization, as in releases. The build then takes more than twice as long.
ARG KVORUM_PGO=off
# The dependencies have a layer too, unless they have to be compiled with a profile. In the next folder, `.ci/prepare`
# marks each file that differs from this one's as edited, so no empty crate is taken for a real one.
WORKDIR /manifests
COPY --from=manifests /manifests .
RUN [ "$KVORUM_PGO" = on ] || .ci/dist
WORKDIR /kvorum
COPY . .
ARG KVORUM_GIT_SHA=unknown
RUN settings="$(.ci/prepare build)" && eval "$settings" \
 && KVORUM_GIT_SHA="$KVORUM_GIT_SHA" KVORUM_PGO="$KVORUM_PGO" .ci/dist \
 && install -D --target-directory /image/usr/local/bin "$CARGO_TARGET_DIR/dist/kvorum" "$CARGO_TARGET_DIR/dist/kvorumctl" \
 && ln -s kvorum /image/usr/local/bin/etcd \
 && ln -s kvorumctl /image/usr/local/bin/etcdctl \
 && ln -s kvorumctl /image/usr/local/bin/etcdutl \
 && install -d -m 0700 /image/var/lib/kvorum /image/backups

FROM ${RUNTIME_IMAGE}
# The programs are also available under etcd's names, so that existing manifests only need another image.
COPY --from=builder /image/usr/local/bin/ /usr/local/bin/
# A new volume that is mounted at one of these folders gets its owner.
COPY --from=builder --chown=65532:65532 /image/var/lib/kvorum /var/lib/kvorum
COPY --from=builder --chown=65532:65532 /image/backups /backups
USER 65532:65532
VOLUME /var/lib/kvorum
EXPOSE 2379 2380
# Unlike ETCD_DATA_DIR, this does not override a configuration file.
ENV KVORUM_DEFAULT_DATA_DIR=/var/lib/kvorum/data
# `kvorum rehearse` would choose /var/tmp, for which a read-only container has no mount.
ENV TMPDIR=/tmp
ENTRYPOINT ["/usr/local/bin/kvorum"]
