name: shop
services:
  proxy:
    image: nginx
    ports: ["80:80"]
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on: [app]
    mem_limit: 64m
    restart: always
  app:
    build: app
    deploy:
      replicas: 3
    secrets: [password]
    depends_on:
      db: {condition: service_healthy}
    mem_limit: 64m
    restart: always
  db:
    image: postgres:17
    command: -c shared_buffers=16MB
    environment:
      POSTGRES_PASSWORD_FILE: /run/secrets/password
      POSTGRES_HOST_AUTH_METHOD: password
    secrets: [password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck:
      test: [CMD, pg_isready, -h, db, -t, "30"]
      start_period: 10m
    mem_limit: 192m
    restart: always
volumes:
  data:
secrets:
  password:
    file: password.txt
