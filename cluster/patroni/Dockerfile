# PostgreSQL, and the Patroni that keeps it available. It elects the primary through replog.
#
# BASE_IMAGE: Debian 12 or newer. Where Patroni and PostgreSQL are installed in it, nothing is downloaded.
ARG BASE_IMAGE=debian:bookworm-slim

FROM ${BASE_IMAGE}
RUN if ! command -v patroni >/dev/null; then \
      mkdir -p /etc/postgresql-common \
      && echo "create_main_cluster = false" >/etc/postgresql-common/createcluster.conf \
      && apt-get update \
      && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends patroni postgresql \
      && rm -rf /var/lib/apt/lists/*; \
    fi \
 && ln -s /usr/lib/postgresql/*/bin /opt/postgresql \
 && groupadd --gid 10001 patroni \
 && useradd --uid 10001 --gid patroni --no-create-home --home-dir /var/lib/patroni --shell /usr/sbin/nologin patroni \
 && install -d -o patroni -g patroni -m 0700 /var/lib/patroni
COPY cluster/patroni/patroni.yml /etc/patroni.yml
ENV PATH=/opt/postgresql:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 \
    PGHOST=/tmp PGUSER=postgres PATRONICTL_CONFIG_FILE=/etc/patroni.yml
USER patroni
ENTRYPOINT ["patroni", "/etc/patroni.yml"]
