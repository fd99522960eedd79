# A database and its copy: the copy extends the primary.
services:
  primary:
    image: mysql:8.4
    command: [--server-id=1, --log-bin=mysql-bin, --gtid-mode=ON, --enforce-gtid-consistency=ON]
    environment: {MYSQL_ROOT_PASSWORD_FILE: /run/secrets/root}
    secrets: [root]
    volumes: ["primary:/var/lib/mysql"]
    networks: {db: {aliases: [mysql]}}
    healthcheck: {test: [CMD, mysqladmin, ping], interval: 5s, retries: 20}
    deploy: {placement: {preferences: [{spread: node.labels.zone}]}}
  replica:
    extends: {service: primary}
    command: [--server-id=2, --read-only=ON, --gtid-mode=ON, --enforce-gtid-consistency=ON]
    volumes: ["replica:/var/lib/mysql"]
    networks: {db: {aliases: [mysql-read]}}
    depends_on: {primary: {condition: service_healthy}}
  backup:
    image: mysql:8.4
    command: [sh, -c, "mysqldump -h mysql-read --all-databases > /backup/$$(date +%F).sql"]
    secrets: [root]
    volumes: ["/srv/backup:/backup"]
    networks: [db]
    profiles: [backup]
networks: {db: {internal: true, ipam: {config: [{subnet: 10.77.0.0/24}]}}}
secrets: {root: {file: ./root.txt}}
volumes: {primary: , replica: }
