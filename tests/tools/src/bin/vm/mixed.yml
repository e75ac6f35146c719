services:
  web:
    build:
      context: .
      dockerfile_inline: |
        FROM scratch
        ARG TARGETARCH
        COPY $${TARGETARCH} /busybox
    command: [/busybox, sh, -c, "trap 'exit 0' TERM; /busybox uname -m >/index.html; /busybox httpd -f -h / & wait"]
    networks:
      plain: {aliases: [web-plain]}
      encrypted: {aliases: [web-encrypted]}
    deploy:
      mode: global
networks:
  plain:
  encrypted:
    driver_opts: {encrypted: ""}
