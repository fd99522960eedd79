# Search over three nodes, and a page for it.
x-elastic: &elastic
  image: docker.elastic.co/elasticsearch/elasticsearch:8.14.1
  ulimits: {memlock: {soft: -1, hard: -1}, nofile: 65536}
  cap_add: [IPC_LOCK]
  stop_grace_period: 2m
  deploy: &deploy
    resources: {limits: {memory: 2g}, reservations: {memory: 1g}}
    placement: {max_replicas_per_node: 1}
services:
  es01:
    <<: *elastic
    environment: &settings
      cluster.name: logs
      discovery.seed_hosts: es01,es02,es03
      cluster.initial_master_nodes: es01,es02,es03
      bootstrap.memory_lock: "true"
      xpack.security.enabled: "false"
      ES_JAVA_OPTS: -Xms1g -Xmx1g
      node.name: es01
    volumes: ["es01:/usr/share/elasticsearch/data"]
    healthcheck:
      test: [CMD-SHELL, "curl -fs localhost:9200/_cluster/health?wait_for_status=yellow"]
      interval: 10s
      retries: 30
  es02:
    <<: *elastic
    environment: {<<: *settings, node.name: es02}
    volumes: ["es02:/usr/share/elasticsearch/data"]
  es03:
    <<: *elastic
    environment: {<<: *settings, node.name: es03}
    volumes: ["es03:/usr/share/elasticsearch/data"]
  kibana:
    image: docker.elastic.co/kibana/kibana:8.14.1
    ports: ["5601:5601"]
    environment: {ELASTICSEARCH_HOSTS: '["http://es01:9200"]'}
    depends_on: {es01: {condition: service_healthy}}
volumes: {es01: , es02: , es03: }
