# PostgreSQL with the extension outbox, on the official image:
#
#   docker build -t outbox -f packaging/Dockerfile .
#   docker run -e POSTGRES_PASSWORD=... outbox postgres -c shared_preload_libraries=outbox -c outbox.nats_url=nats://...
#
# and then CREATE EXTENSION outbox. Or as the sidecar of a managed database, see docs/managed.md:
#
#   docker run -e OUTBOX_SOURCE -e OUTBOX_NATS --health-cmd 'outbox-sidecar --check' outbox outbox-sidecar
#
# The steps are those of scripts/package, which
# runs them in bare Debian systems: packages are built by packaging/debs, and
# installed by apt-get with nothing but what they depend on.

ARG POSTGRES=15-bookworm

FROM postgres:${POSTGRES} AS build
COPY . /outbox
RUN PG_SUPPORTED_VERSIONS=$PG_MAJOR /outbox/packaging/debs --nocheck /packages

FROM postgres:${POSTGRES}
COPY --from=build /packages /packages
RUN apt-get update \
    && apt-get install -y --no-install-recommends /packages/postgresql-$PG_MAJOR-outbox_*.deb /packages/outbox-tools_*.deb libnss-wrapper \
    && rm -rf /packages /var/lib/apt/lists/*
# In the image's volume, which is /var/lib/postgresql/data before PostgreSQL 18, and its parent from then on.
ENV OUTBOX_DATA=/var/lib/postgresql/data/sidecar
CMD ["postgres", "-c", "shared_preload_libraries=outbox"]
