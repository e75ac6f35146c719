# A web application behind the built-in reverse proxy, with zero-downtime updates.
services:
  web:
    image: nginx:${TAG:-1.27}-alpine
    deploy:
      replicas: 2
      labels:
        swarmlite.route: ${DOMAIN:-hello.example.org}
