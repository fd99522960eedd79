# A page that counts, with its variables in a file.
services:
  web:
    image: example/flask:1
    env_file: [flask.env]
    environment: [REDIS_HOST=redis, SECRET_KEY]
    ports: ["8080:5000"]
    read_only: true
    tmpfs: ["/tmp:size=16m,mode=1777"]
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    depends_on: [redis]
    deploy: {replicas: 3}
  redis:
    image: redis:7
    command: [redis-server, --save, "60", "1"]
    volumes: [{type: volume, source: redis, target: /data, volume: {nocopy: true}}]
    shm_size: 64m
volumes: {redis: }
