# A web application behind the built-in reverse proxy, with zero-downtime updates.
services:
  web:
    image: nginx:${TAG:-1.27}-alpine
    labels:
      swarmlite.route: ${DOMAIN:-hello.example.org}
    deploy:
      replicas: 2
