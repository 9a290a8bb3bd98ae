# docker build -f deploy/docker/Dockerfile --build-arg KELSON_COMMIT=$(git rev-parse HEAD) -t kelson:3.7.1-kelson.0.12.0 .
#
# A replacement for etcd's image; see docs/install.md. `cargo xtask dist` builds the same layout without Docker,
# and adds etcdctl and etcdutl. Load that image with `docker load --input kelson-VERSION-linux-amd64.oci.tar`.

FROM rust:1.100-alpine AS build
# The C compiler and make for aws-lc and jemalloc, and the static C library.
RUN apk add --no-cache build-base linux-headers
WORKDIR /src
COPY . .
ARG KELSON_COMMIT
ARG KELSON_MANUAL_URL
# The default data directory is relative, so a volume at /var/lib/etcd or /var/lib/kelson must hold the working
# directory.
RUN cargo build --locked --profile packaged --bin kelson \
    && install -D -m 0755 target/packaged/kelson /out/usr/local/bin/kelson \
    && strip --strip-debug /out/usr/local/bin/kelson \
    && ln -s kelson /out/usr/local/bin/etcd \
    && install -D -m 0644 LICENSE /out/usr/share/doc/kelson/copyright \
    && install -m 0644 THIRD-PARTY-NOTICES /out/usr/share/doc/kelson/ \
    && install -D -m 0644 deploy/docker/musl-copyright /out/usr/share/doc/musl/copyright \
    && install -D -m 0644 /etc/ssl/certs/ca-certificates.crt /out/etc/ssl/certs/ca-certificates.crt \
    && install -d -m 1777 /out/tmp \
    && install -d -m 0770 -o 65532 -g 0 /out/var/lib/etcd \
    && ln -s etcd /out/var/lib/kelson

FROM scratch
COPY --from=build /out/ /
ENV PATH=/usr/local/bin
# Root, as in etcd's image: kubeadm's keys and data directory belong to it. 65532 works too.
USER 0:0
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
# It skips a first argument `etcd`, so commands for etcd's image work.
ENTRYPOINT ["/usr/local/bin/kelson"]
