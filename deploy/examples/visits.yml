# An application with data: http://NODE:8082/visits counts its visits in a volume.
#
#     skep apply -f deploy/examples/visits.yml
#     skep stack protect visits
name: visits

services:
  counter:
    image: skep/whoami:latest
    command: [--visits, /data/visits]
    user: "0"
    restart: always
    ports:
      - "8082:80"
    volumes:
      - data:/data

volumes:
  data:
