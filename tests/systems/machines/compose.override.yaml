# Added to the quick start's project. Its images are BusyBox here.
# The port is open to the LAN, so that the test's client is an external one.
x-service: &service
  stop_signal: SIGKILL
  volumes: ["./services.sh:/services.sh:ro", "./records:/records"]
services:
  db: {<<: *service, command: [sh, /services.sh, db]}
  web: {<<: *service, command: [sh, /services.sh, web], labels: {tulle.publish: "80:8080"}}
  intruder:
    <<: *service
    command: [sh, /services.sh, intruder]
    image: adminer
    restart: unless-stopped
    environment: {PROBE_PAUSE: "${PROBE_PAUSE:?}"}
    labels: {tulle.replicated: "true"}  # each machine has its own records
