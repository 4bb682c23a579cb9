# PostgreSQL with the extension outbox, on the official image:
#
#   docker build -t outbox -f packaging/Dockerfile .
#   docker run -e POSTGRES_PASSWORD=... outbox postgres -c outbox.nats_url=nats://...
#
# and then CREATE EXTENSION outbox. Or as the sidecar of a managed database, see docs/managed.md:
#
#   docker run -e OUTBOX_SOURCE -e OUTBOX_NATS --health-cmd 'outbox-sidecar --check' outbox outbox-sidecar
#
# docs/install.md describes the image. test/install/package/image/run runs these steps in a bare Debian system.

ARG POSTGRES=15-bookworm

FROM postgres:${POSTGRES} AS build
COPY . /outbox
RUN PG_SUPPORTED_VERSIONS=$PG_MAJOR /outbox/packaging/debs --nocheck /packages

FROM postgres:${POSTGRES}
COPY --from=build /packages /packages
# The build got the newest minor release's headers, and an older server may lack their symbols. So update the server.
RUN apt-get update \
    && apt-get install -y --no-install-recommends postgresql-$PG_MAJOR ca-certificates libnss-wrapper \
        /packages/postgresql-$PG_MAJOR-outbox_*.deb /packages/outbox-tools_*.deb \
    && rm -rf /packages /var/lib/apt/lists/*
# This path of the kit is the same for every version of PostgreSQL.
RUN ln -s /usr/share/postgresql/$PG_MAJOR/extension/outbox-source.sql /usr/share/outbox-source.sql
# A new cluster preloads the library, also while its init scripts run. The include comes first, so that the user's
# own lines win. It is optional, so that the official image can still start the volume.
RUN echo "shared_preload_libraries = 'outbox'" >/etc/outbox-preload.conf \
    && sed -i --follow-symlinks "1i include_if_exists = '/etc/outbox-preload.conf'" \
        /usr/share/postgresql/$PG_MAJOR/postgresql.conf.sample
# The wrapper adds the library for a cluster that was made elsewhere, or that has a list of its own.
COPY packaging/postgres-wrapper /usr/local/bin/postgres
# COPY keeps the mode that the umask of the checkout gave the file.
RUN chmod 755 /usr/local/bin/postgres
# In the image's volume, which is /var/lib/postgresql/data before PostgreSQL 18, and its parent from then on.
ENV OUTBOX_DATA=/var/lib/postgresql/data/sidecar
CMD ["postgres"]
