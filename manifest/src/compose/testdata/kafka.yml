# Brokers without ZooKeeper, topics made by a job, and a producer of two profiles.
x-broker: &broker
  image: apache/kafka:3.7.1
  dns_search: [kafka.internal]
  group_add: ["1001"]
services:
  kafka:
    <<: *broker
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
    volumes: ["kafka:/var/lib/kafka/data"]
    healthcheck: {test: /opt/kafka/bin/kafka-topics.sh --bootstrap-server localhost:9092 --list, interval: 10s, timeout: 10s, retries: 12, start_interval: 1s, start_period: 30s}
  topics:
    <<: *broker
    command: [/opt/kafka/bin/kafka-topics.sh, --bootstrap-server, "kafka:9092", --create, --if-not-exists, --topic, orders]
    depends_on: {kafka: {condition: service_healthy}}
  producer:
    image: example/producer
    platform: linux/amd64
    scale: 2
    depends_on: {topics: {condition: service_completed_successfully}}
    profiles: [demo, load]
volumes: {kafka: }
