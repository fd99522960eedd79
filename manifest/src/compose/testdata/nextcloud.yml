# Files with a database, a cache, and a job for what is to be done in the background.
include: [database.yml]
x-app: &app
  image: nextcloud:29-fpm
  environment: &env {POSTGRES_HOST: db, POSTGRES_DB: nextcloud, POSTGRES_USER: nextcloud, POSTGRES_PASSWORD: "${DB_PASSWORD}", REDIS_HOST: cache}
  volumes: ["files:/var/www/html"]
services:
  app: {<<: *app, depends_on: {db: {condition: service_healthy}, cache: {condition: service_started}}}
  cron: {<<: *app, entrypoint: /cron.sh, depends_on: [app]}
  web:
    image: nginx:1.27
    ports: ["80:80"]
    configs: [{source: nginx, target: /etc/nginx/nginx.conf}]
    volumes: ["files:/var/www/html:ro"]
    extra_hosts: ["host.internal:10.0.0.1"]
    depends_on: [app]
  cache: {image: "redis:7", restart: always, container_name: cache}
configs: {nginx: {file: ./nginx.conf}}
volumes: {files: {name: nextcloud-files}}
