# An application for one host. Only its routes are skep's.
name: shop

services:
  db:
    image: 127.0.0.1:1/debian
    command: [busybox, sh, /conf/postgres.sh]
    stop_signal: SIGINT
    restart: always
    secrets: [password]
    volumes:
      - ./postgres:/data
      - ./conf:/conf:ro

  web:
    build: web
    image: 127.0.0.1:1/shop
    restart: always
    depends_on: [db]
    secrets: [password]
    volumes:
      - uploads:/uploads
      - ./state:/state
      - ./conf:/conf:ro
    x-route: http://shop.example.com

  files:
    build: web
    image: 127.0.0.1:1/shop-files
    restart: always
    volumes:
      - uploads:/uploads
    x-route: http://shop.example.com/files

volumes:
  uploads:

secrets:
  password:
    file: password
