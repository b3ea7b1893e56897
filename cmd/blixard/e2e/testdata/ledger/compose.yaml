# Two programs write one SQLite database, and talk through a Unix socket beside it. A job creates the table.
name: ledger
x-common: &common
  image: php
  init: true
  mem_limit: 64m
  volumes: ["data:/data", "./ledger.php:/ledger.php:ro"]
services:
  front:
    <<: *common
    command: [php, /ledger.php, front]
    ports: ["7100:7100"]
    restart: always
    depends_on: [store]
  store:
    <<: *common
    command: [php, /ledger.php, store]
    restart: always
    depends_on: {migrate: {condition: service_completed_successfully}}
  migrate:
    <<: *common
    command: [php, /ledger.php, migrate]
volumes:
  data: {x-blixard: {size: 256MiB}}
