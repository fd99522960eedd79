# Queues with their management page and a consumer.
services:
  rabbitmq:
    image: rabbitmq:3.13-management
    hostname: rabbit-{{.Task.Slot}}
    ports: [{target: 5672, published: 5672, mode: host}, {target: 15672, published: 15672, mode: host}]
    environment: {RABBITMQ_DEFAULT_USER: app, RABBITMQ_DEFAULT_PASS_FILE: /run/secrets/rabbit}
    secrets: [{source: rabbit, target: rabbit, uid: "999", mode: 0400}]
    configs: [{source: conf, target: /etc/rabbitmq/conf.d/20-app.conf}]
    volumes: ["queues:/var/lib/rabbitmq"]
    healthcheck: {test: rabbitmq-diagnostics -q ping, interval: 30s, timeout: 30s, retries: 3}
    deploy: {endpoint_mode: dnsrr}
  consumer:
    image: example/consumer:${TAG-dev}
    environment: {AMQP_URL: "amqp://app@rabbitmq:5672", WORKERS: "4"}
    init: true
    stop_signal: SIGQUIT
    stop_grace_period: 90s
    depends_on: {rabbitmq: {condition: service_healthy, restart: true}}
    deploy: {replicas: 5, resources: {limits: {cpus: "0.25", memory: 128M, pids: 64}}}
configs: {conf: {content: "vm_memory_high_watermark.relative = 0.6\n", template_driver: golang}}
secrets: {rabbit: {file: ./rabbit.txt}}
volumes: {queues: {driver: local, driver_opts: {type: none, o: bind, device: ./queues}}}
