# Volumes and directories, some of which several services share.
services:
  db:
    volumes: ["data:/var/lib/data", "./init:/init:ro", "/etc/localtime:/etc/localtime:ro"]
  backup:
    hostname: backup
    volumes: ["data:/data:ro", "/srv/backups:/backups"]
    depends_on: [db]
  web:
    ports: ["8080:80"]
    volumes: ["./uploads:/srv/uploads", "./logs:/var/log/web", "/srv/cache"]
    depends_on: [db]
  worker:
    volumes: [{type: bind, source: ./uploads/images, target: /usr/share/images}]
    depends_on: [web]
volumes:
  data:
