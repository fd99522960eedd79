# Votes go through a queue into a database, and come out on another page.
version: "3.8"
services:
  vote:
    image: dockersamples/examplevotingapp_vote
    ports: ["5000:80"]
    networks: [frontend]
    deploy: {replicas: 2, update_config: {parallelism: 2}, restart_policy: {condition: on-failure}}
  redis:
    image: redis:alpine
    networks: [frontend]
  worker:
    image: dockersamples/examplevotingapp_worker
    networks: [frontend, backend]
    depends_on: [redis, db]
    deploy:
      replicas: 2
      labels: [APP=VOTING]
      restart_policy: {condition: on-failure, delay: 10s, max_attempts: 3, window: 120s}
  db:
    image: postgres:15-alpine
    environment: {POSTGRES_USER: postgres, POSTGRES_PASSWORD: postgres}
    volumes: ["db-data:/var/lib/postgresql/data"]
    networks: [backend]
    healthcheck: {test: "pg_isready -U postgres", interval: 5s}
  result:
    image: dockersamples/examplevotingapp_result
    ports: ["5001:80"]
    networks: [backend]
    depends_on: {db: {condition: service_healthy}}
networks: {frontend: , backend: }
volumes: {db-data: }
