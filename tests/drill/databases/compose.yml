# Four databases. The workload runs in the container of `sqlite`, which has no server.
name: databases

x-protect: {every: 2s}

x-common: &common
  image: 127.0.0.1:1/debian
  restart: always

services:
  postgres:
    <<: *common
    command: [busybox, sh, /conf/postgres.sh]
    stop_signal: SIGINT
    volumes: [postgres:/data, ./conf:/conf:ro]
  maria-aio:
    <<: *common
    command: [busybox, sh, /conf/maria.sh, --innodb-use-native-aio=1]
    volumes: [maria-aio:/data, ./conf:/conf:ro]
  maria-sync:
    <<: *common
    command: [busybox, sh, /conf/maria.sh, --innodb-use-native-aio=0]
    volumes: [maria-sync:/data, ./conf:/conf:ro]
  sqlite:
    <<: *common
    command: [busybox, sleep, inf]
    stop_signal: SIGKILL
    volumes: [sqlite:/data, ./conf:/conf:ro]

volumes: {postgres: {}, maria-aio: {}, maria-sync: {}, sqlite: {}}
