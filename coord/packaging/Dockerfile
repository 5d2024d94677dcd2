# In the root of the repository: docker build -f coord/packaging/Dockerfile -t coord .

# netcat is for the health checks in compose files and charts: `echo ruok | nc localhost 2181`.
# Not Debian 12 or older: its OpenSSL 3.0 needs several times as much CPU time for a TLS handshake.
FROM python:3.15-slim-trixie AS base
RUN apt-get update \
    && apt-get install -y --no-install-recommends netcat-openbsd tini \
    && rm -rf /var/lib/apt/lists/*
# This image's standard library has no bytecode, so an unprivileged server would compile it at each start.
RUN python3 -m compileall -q -f --invalidation-mode unchecked-hash -x /site-packages/ \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"

FROM base AS build
RUN python3 -m venv /opt/uv && /opt/uv/bin/pip install uv==0.14.1
WORKDIR /source
COPY pyproject.toml uv.lock README.md LICENSE ./
COPY examples/worker_pool.py examples/
COPY client client
COPY coord coord
RUN UV_PROJECT_ENVIRONMENT=/opt/coord /opt/uv/bin/uv sync --frozen --no-dev --no-editable --python /usr/local/bin/python3
# Builders round the times of files. Bytecode that depends on them would be compiled again at each start.
RUN python3 -m compileall -q -f --invalidation-mode unchecked-hash /opt/coord/lib

FROM base
# 1000 is the user of the official ZooKeeper image, and so the owner of its volume. A new volume gets the owner of the
# directory at which it is mounted.
RUN useradd --uid 1000 --user-group --home-dir /data coord && install -d -o 1000 -g 0 -m 775 /data
COPY coord/packaging/container.toml /etc/coord/coord.toml
COPY --from=build /opt/coord /opt/coord
ENV PATH=/opt/coord/bin:$PATH
USER 1000:1000
# The default data directory, ./coord-data, is on the volume whatever the settings and the arguments are.
WORKDIR /data
VOLUME /data
EXPOSE 2181 2281 2381
HEALTHCHECK --interval=15s --timeout=10s --start-period=120s \
    CMD ["python", "-P", "-m", "coord.packaging.healthcheck", "/etc/coord/coord.toml"]
# tini forwards signals: process 1 would lose a SIGTERM during its start. The server handles SIGHUP once it has started.
ENTRYPOINT ["tini", "--", "env", "--ignore-signal=HUP", "coord"]
CMD ["serve", "--config", "/etc/coord/coord.toml"]
