# A blog: the password of the database is in one place, and the web server waits for the database.
name: blog
x-restart: &restart
  restart_policy: {condition: any, delay: 5s}
services:
  wordpress:
    image: wordpress:${WORDPRESS_TAG:-6-apache}
    ports: ["8080:80"]
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_NAME: ${DB_NAME:-wordpress}
      WORDPRESS_DB_USER: wordpress
      WORDPRESS_DB_PASSWORD_FILE: /run/secrets/db_password
    secrets: [db_password]
    volumes: ["content:/var/www/html"]
    depends_on:
      db: {condition: service_healthy}
    deploy:
      <<: *restart
      update_config: {order: start-first, failure_action: rollback, monitor: 30s}
  db:
    image: mysql:8.4
    command: --default-authentication-plugin=caching_sha2_password --max-connections=200
    environment:
      - MYSQL_DATABASE=${DB_NAME:-wordpress}
      - MYSQL_USER=wordpress
      - MYSQL_PASSWORD_FILE=/run/secrets/db_password
      - MYSQL_RANDOM_ROOT_PASSWORD=1
    secrets: [db_password]
    volumes: ["database:/var/lib/mysql"]
    healthcheck:
      test: ["CMD", "mysqladmin", "ping", "-h", "localhost"]
      interval: 10s
      timeout: 5s
      retries: 10
      start_period: 1m
    deploy:
      <<: *restart
      placement: {constraints: [node.labels.disk == ssd]}
secrets:
  db_password: {environment: DB_PASSWORD}
volumes: {content: , database: }
