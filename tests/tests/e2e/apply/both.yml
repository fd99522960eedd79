# Every key that the stock `docker stack deploy` and `skep apply` both know.
version: "3.13"
x-common: &common
  image: busybox:test
  logging: {driver: json-file, options: {max-size: 1m}}
services:
  web:
    <<: *common
    command: ["sleep", "1000000"]
    entrypoint: ["/bin/busybox"]
    environment: {B: "2", A: "x y", FROM_VARIABLE: "${NOT_SET:-default}", DOLLAR: "$$"}
    env_file: [more.env]
    labels: {of.container: "1"}
    hostname: "host-{{.Task.Slot}}"
    user: "0:0"
    working_dir: /tmp
    stop_signal: SIGINT
    stop_grace_period: 1m30s
    init: true
    read_only: true
    tty: false
    cap_add: [NET_ADMIN]
    cap_drop: [ALL]
    sysctls: {net.core.somaxconn: "1024"}
    ulimits: {nofile: {soft: 100, hard: 200}, nproc: 64}
    extra_hosts: ["one:10.0.0.1", "two:10.0.0.2"]
    dns: [10.0.0.53]
    dns_search: [example.org]
    healthcheck: {test: [CMD, "true"], interval: 10s, timeout: 2s, retries: 3, start_period: 1s}
    ports:
      - "18080:80"
      - {target: 53, published: 1053, protocol: udp, mode: host}
    volumes:
      - data:/data
      - /srv:/srv:ro
      - {type: tmpfs, target: /scratch, tmpfs: {size: 1048576}}
      - {type: volume, source: data, target: /copy, volume: {nocopy: true}}
    networks: {back: {aliases: [alias]}, default: }
    secrets: [key, {source: key, target: /etc/key, uid: "1", gid: "2", mode: 0400}]
    configs: [{source: conf, target: /etc/conf}]
    deploy:
      replicas: 2
      labels: {of.service: "1"}
      endpoint_mode: vip
      resources:
        limits: {cpus: "0.5", memory: 64M, pids: 100}
        reservations: {cpus: "0.1", memory: 16M}
      restart_policy: {condition: on-failure, delay: 1s, max_attempts: 3, window: 10s}
      placement:
        constraints: [node.platform.os == linux]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 2
      update_config: {parallelism: 2, delay: 1s, failure_action: rollback, monitor: 3s, max_failure_ratio: 0.5, order: start-first}
      rollback_config: {parallelism: 0, order: stop-first}
  all:
    <<: *common
    command: sleep 1000000
    deploy: {mode: global, restart_policy: {condition: any}, update_config: {parallelism: 1}}
  job:
    <<: *common
    command: "true"
    deploy: {mode: replicated-job, replicas: 2, restart_policy: {condition: on-failure}}
networks:
  back: {driver: overlay, attachable: true, labels: {a: b}}
volumes:
  data: {labels: {c: d}}
secrets:
  key: {file: ./key}
configs:
  conf: {file: ./conf}
