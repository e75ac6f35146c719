services:
  base:
    image: localhost/probe:1
    environment: [INHERITED=from the base, OVERRIDDEN=by the base]
    restart: always
