# PostgreSQL with the extension outbox, and NATS with JetStream, for development and tests. See docs/install.md.
#
#   docker compose up --wait                      the servers for docs/tutorial.md
#   docker compose --profile managed up --wait    also a plain PostgreSQL with the kit, and its sidecar

services:
  postgres:
    build: &outbox-image
      context: .
      dockerfile: packaging/Dockerfile
    command: [postgres, -c, "outbox.nats_url=nats://nats:4222"]
    environment: &postgres-environment
      POSTGRES_PASSWORD: postgres
      # From PostgreSQL 18 on, the image's default is outside of this volume.
      PGDATA: /var/lib/postgresql/data
    ports:
      - "127.0.0.1:${OUTBOX_POSTGRES_PORT:-5432}:5432"
    volumes:
      - postgres:/var/lib/postgresql/data
    healthcheck: &postgres-health
      # Over TCP, because the temporary server that runs the init scripts already answers on the socket.
      test: [CMD, pg_isready, -h, 127.0.0.1, -p, "5432", -U, postgres]
      interval: 2s
      retries: 60
    depends_on:
      nats:
        condition: service_healthy

  nats:
    # The Alpine variant has wget for the health check.
    image: nats:2.12-alpine
    command: [nats-server, --jetstream, --store_dir, /data, --http_port, "8222"]
    ports:
      - "127.0.0.1:${OUTBOX_NATS_PORT:-4222}:4222"
    volumes:
      - nats:/data
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8222/healthz"]
      interval: 2s
      retries: 60

  # This server stands for a managed database, so it does not have the extension.
  source:
    profiles: [managed]
    image: postgres:15-bookworm
    environment: *postgres-environment
    ports:
      - "127.0.0.1:${OUTBOX_SOURCE_PORT:-5433}:5432"
    volumes:
      - source:/var/lib/postgresql/data
    healthcheck: *postgres-health

  # Installs or updates the kit in the source, and exits.
  kit:
    profiles: [managed]
    build: *outbox-image
    command:
      - psql
      - --dbname=postgresql://postgres:postgres@source:5432/postgres
      - --set=ON_ERROR_STOP=1
      - --file=/usr/share/outbox-source.sql
      - --command
      - |
        DO 'BEGIN
            IF to_regrole(''sidecar'') IS NULL THEN
                CREATE ROLE sidecar LOGIN PASSWORD ''sidecar'';
            END IF;
        END';
        SELECT outbox.grant_bridge('sidecar');
    depends_on:
      source:
        condition: service_healthy

  sidecar:
    profiles: [managed]
    build: *outbox-image
    command: [outbox-sidecar]
    environment:
      OUTBOX_SOURCE: postgresql://sidecar:sidecar@source:5432/postgres
      OUTBOX_NATS: nats://nats:4222
    volumes:
      - sidecar:/var/lib/postgresql/data
    healthcheck:
      test: [CMD, outbox-sidecar, --check]
      interval: 2s
      retries: 60
    depends_on:
      kit:
        condition: service_completed_successfully
      nats:
        condition: service_healthy

volumes:
  postgres:
  nats:
  source:
  sidecar:
