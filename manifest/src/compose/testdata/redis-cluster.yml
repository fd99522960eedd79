# Six servers that a job joins to one cluster.
x-redis: &redis
  image: redis:7.2
  command: redis-server --cluster-enabled yes --appendonly yes
  sysctls: {net.core.somaxconn: "1024"}
  ulimits: {nofile: {soft: 65536, hard: 65536}}
  healthcheck: {test: [CMD, redis-cli, ping], interval: 2s, timeout: 1s, retries: 15}
services:
  redis-1: {<<: *redis, volumes: ["r1:/data"]}
  redis-2: {<<: *redis, volumes: ["r2:/data"]}
  redis-3: {<<: *redis, volumes: ["r3:/data"]}
  join:
    image: redis:7.2
    entrypoint: [sh, -c]
    command: ["redis-cli --cluster create $$(getent hosts redis-1 redis-2 redis-3 | awk '{print $$1 \":6379\"}') --cluster-yes"]
    depends_on: &all
      redis-1: &healthy {condition: service_healthy}
      redis-2: *healthy
      redis-3: *healthy
    deploy: {mode: replicated-job, restart_policy: {condition: on-failure, max_attempts: 5}}
  app:
    image: example/shop:1
    depends_on: {join: {condition: service_completed_successfully}}
volumes: {r1: , r2: , r3: }
