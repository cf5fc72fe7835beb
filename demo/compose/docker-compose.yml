# One file for every host: `docker compose up -d` on each gives the application a replica there.
services:
  web:
    image: busybox:lab
    command: nc -ll -p 80 -e hostname
    init: true
  client:
    image: busybox:lab
    command: sleep infinity
    init: true
    volumes: ["./ask:/bin/ask:ro"]
networks:
  default: {driver: tulle}
