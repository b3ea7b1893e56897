services:
  db:
    image: redis
    command: redis-server --appendonly yes --appendfsync always --protected-mode no
    ports: ["127.0.0.1:${REDIS_PORT:-6379}:6379"]
    volumes: ["data:/data"]
    x-blixard: {size: 1GiB}  # optional: disks have 20GiB by default
volumes:
  data: {x-blixard: {size: 1GiB}}
