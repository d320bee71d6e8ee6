# The image of a node, the monitor and the archiver. In a checkout:
#   docker build -t vaultdb -f packaging/container/Dockerfile .
# It runs without root and on a read-only root file system: only the data and /tmp are written to.
FROM debian:bookworm-slim AS build
RUN apt-get update && apt-get install -y --no-install-recommends gcc git libc6-dev python3-dev python3-venv
COPY . /source
RUN /source/packaging/build_deb.sh /package && dpkg-deb --extract /package/vaultdb_*.deb /image

FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates libatomic1 libstdc++6 python3 tzdata && rm -rf /var/lib/apt/lists/*
RUN useradd --uid 10001 --home-dir /var/lib/vaultdb --shell /usr/sbin/nologin vaultdb
RUN install -d -o vaultdb -g vaultdb /var/lib/vaultdb
COPY --from=build /image/opt/vaultdb /opt/vaultdb
ENV PATH=/opt/vaultdb/bin:/usr/bin:/bin
USER 10001:10001
VOLUME /var/lib/vaultdb
EXPOSE 11000 11100 12000 13000
ENTRYPOINT ["vaultdb"]
CMD ["--help"]
