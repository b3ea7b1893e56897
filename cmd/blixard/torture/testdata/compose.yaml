name: shop
services:
  db:
    image: postgres:17
    # An emulated guest needs long to sync each file after a crash, and to start each worker.
    command: -c checkpoint_timeout=30s -c shared_buffers=16MB -c recovery_init_sync_method=syncfs -c autovacuum=off
    environment:
      POSTGRES_PASSWORD: example
      POSTGRES_INITDB_ARGS: --data-checksums
      POSTGRES_HOST_AUTH_METHOD: trust
    ports: ["5432:5432"]
    volumes: ["data:/var/lib/postgresql/data"]
    mem_limit: 256m
    # The clients keep their connections, so each stop first waits that long.
    stop_grace_period: 30s
    restart: always
  web:
    image: nginx
    environment:
      VERSION: ${VERSION}
    ports: ["80:80"]
    deploy:
      replicas: 2
    mem_limit: 64m
    restart: always
volumes:
  data:
