# A reverse proxy that finds services by their labels.
services:
  traefik:
    image: traefik:v3.1
    command:
      - --providers.swarm=true
      - --providers.swarm.exposedByDefault=false
      - --entrypoints.web.address=:80
      - --entrypoints.websecure.address=:443
      - --certificatesresolvers.le.acme.email=${ACME_EMAIL:?an address for the certificate authority}
    ports:
      - {target: 80, published: 80, mode: host}
      - {target: 443, published: 443, protocol: tcp, mode: host}
      - {target: 443, published: 443, protocol: udp, mode: host}
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock:ro
      - letsencrypt:/letsencrypt
    networks: [public]
    deploy:
      mode: global
      placement: {constraints: [node.role == manager]}
      update_config: {order: stop-first, delay: 10s}
  whoami:
    image: traefik/whoami
    networks: [public]
    deploy:
      replicas: 3
      labels:
        traefik.enable: "true"
        traefik.http.routers.whoami.rule: Host(`whoami.example.org`)
        traefik.http.services.whoami.loadbalancer.server.port: "80"
networks:
  public: {name: traefik-public, attachable: true}
volumes: {letsencrypt: }
