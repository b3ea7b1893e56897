name: shop
x-blixard:
  copies: 2
services:
  db:
    image: postgres:17
    container_name: db
    # An emulated guest needs long to sync each file after a crash, and to start each worker.
    command: -c checkpoint_timeout=30s -c shared_buffers=16MB -c recovery_init_sync_method=syncfs -c autovacuum=off
    environment:
      POSTGRES_PASSWORD: example
      POSTGRES_INITDB_ARGS: --data-checksums
      POSTGRES_HOST_AUTH_METHOD: trust
    ports: ["5432:5432"]
    volumes: ["data:/var/lib/postgresql/data"]
    secrets: [licence]
    mem_limit: 256m
    stop_grace_period: 2m
    restart: always
volumes:
  data:
secrets:
  licence:
    external: true
