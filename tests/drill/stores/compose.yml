# Five kinds of store, an API with a migration, and a worker. Only the route and the step are skep's.
name: shop

x-common: &common
  image: 127.0.0.1:1/debian
  restart: always

x-program: &program
  <<: *common
  depends_on: [db, maria, redis]
  environment: {VERSION: "${VERSION:-0}"}
  secrets: [password]

services:
  db:
    <<: *common
    command: [busybox, sh, /conf/postgres.sh]
    stop_signal: SIGINT
    secrets: [password]
    volumes: [postgres:/data, ./conf:/conf:ro]
  maria:
    <<: *common
    command: [busybox, sh, /conf/maria.sh]
    volumes: [maria:/data, ./conf:/conf:ro]
  redis:
    <<: *common
    command: [redis-server, --dir, /data, --protected-mode, "no", --appendonly, "yes", --appendfsync, always]
    volumes: [redis:/data]
  api:
    <<: *program
    command: [python3, /conf/programs.py, api]
    volumes: [uploads:/uploads, state:/state, ./conf:/conf:ro]
    x-route: http://shop.example.com -> 80
    x-pre-deploy: {command: [python3, /conf/programs.py, migrate]}
  worker:
    <<: *program
    command: [python3, /conf/programs.py, worker]
    volumes: [./conf:/conf:ro]

volumes: {postgres: {}, maria: {}, redis: {}, uploads: {}, state: {}}

secrets:
  password: {file: password}
