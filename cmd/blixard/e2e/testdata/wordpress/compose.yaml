name: blog
services:
  db:
    image: mariadb
    command:
      - sh
      - -ec
      - |
        test -d /var/lib/mysql/mysql || mariadb-install-db --user=mysql --skip-test-db
        install -d -o mysql /run/mysqld
        exec mariadbd --user=mysql --bind-address=0.0.0.0 --skip-name-resolve --innodb-log-file-size=16M --init-file=/init.sql
    configs: [init.sql]
    volumes: ["db:/var/lib/mysql"]
    healthcheck: {test: [CMD, mariadb, wordpress, -e, "select 1"], start_period: 10m}
    restart: unless-stopped
  files:
    image: php
    command:
      - sh
      - -ec
      - |
        test ! -e /site/.copied || exit 0
        cp -a /usr/share/wordpress/. /site
        rm -rf /site/wp-content/uploads
        install -d -o www-data /site/wp-content/uploads
        cp --remove-destination /wp-config.php /site
        touch /site/.copied
    volumes: ["site:/site", "./wp-config.php:/wp-config.php:ro"]
  php:
    image: php
    command: [php-fpm8.2, --nodaemonize, --fpm-config, /fpm.conf]
    configs: [fpm.conf]
    volumes: ["site:/usr/share/wordpress:nocopy"]
    restart: unless-stopped
    depends_on:
      db: {condition: service_healthy}
      files: {condition: service_completed_successfully}
  cron:
    image: php
    init: true
    command: [sh, -ec, "crontab -u www-data /crontab; exec cron -f"]
    configs: [crontab]
    volumes: ["site:/usr/share/wordpress:nocopy"]
    restart: unless-stopped
    depends_on: [php]
  nginx:
    image: nginx
    ports: ["80:80"]
    volumes: ["site:/usr/share/wordpress:ro", "./nginx.conf:/etc/nginx/nginx.conf:ro"]
    restart: unless-stopped
    depends_on: [php]
volumes:
  db:
  site:
configs:
  init.sql:
    content: |
      create database if not exists wordpress;
      grant all on wordpress.* to wordpress identified by 'example';
  fpm.conf:
    content: |
      [global]
      error_log = /proc/self/fd/2
      [www]
      user = www-data
      listen = 9000
      pm = static
      pm.max_children = 2
      php_admin_value[max_execution_time] = 0
  crontab:
    content: |
      * * * * * flock -n /tmp/wp-cron php /usr/share/wordpress/wp-cron.php
