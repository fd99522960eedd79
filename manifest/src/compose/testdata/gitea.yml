# A forge, on a node of its own.
services:
  gitea:
    image: gitea/gitea:1.22
    environment:
      USER_UID: 1000
      USER_GID: 1000
      GITEA__database__DB_TYPE: sqlite3
    restart: unless-stopped
    networks: [gitea]
    volumes: ["./data:/data", "/etc/timezone:/etc/timezone:ro", "/etc/localtime:/etc/localtime:ro"]
    ports: ["3000:3000", "222:22"]
    mem_limit: 1g
    cpus: 1.5
    logging: {driver: json-file, options: {max-size: 10m, max-file: "3"}}
    deploy: {placement: {constraints: [node.labels.gitea == true]}}
networks: {gitea: {external: false}}
