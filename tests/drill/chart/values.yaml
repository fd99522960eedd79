image: 127.0.0.1:1/debian:latest
# A change replaces all pods.
round: 0
