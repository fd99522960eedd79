name: shop
services:
  web:
    image: box
    init: true
    restart: always
    command: [httpd, -f, -p, "3000"]
    ports: ["8411:3000"]
    labels: {traefik.enable: "true"}
  db:
    image: box:latest
    container_name: database
    init: true
    restart: always
    command: [sh, -c, "echo ready; echo stored >/data/file; exec sleep 1000"]
    expose: [5432/tcp, 6001/udp]
    volumes: ["data:/data"]
volumes:
  data:
