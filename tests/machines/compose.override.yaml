# Added to the README's project. Its images are BusyBox here, and its containers start at boot.
x-service: &service
  restart: unless-stopped
  stop_signal: SIGKILL
  volumes: ["./services.sh:/services.sh:ro", "./records:/records"]
services:
  db: {<<: *service, command: [sh, /services.sh, db]}
  web: {<<: *service, command: [sh, /services.sh, web]}
  intruder: {<<: *service, command: [sh, /services.sh, intruder], image: adminer}
