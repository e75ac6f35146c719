services:
  db:
    image: localhost/swarmlite-postgres:1
    stop_grace_period: 1m
    ports: ["5432:5432"]
    volumes: ["data:/data"]
    deploy:
      placement: {constraints: [node.labels.db==yes]}
  web:
    image: localhost/swarmlite-postgres:1
    entrypoint: [/bin/sh, -c, "trap 'exit 0' TERM; /bin/busybox httpd -f -h /www & wait"]
    hostname: "{{.Node.Hostname}}"
    ports: ["8080:80"]
    secrets: [greeting]
    configs: [{source: check, target: /www/cgi-bin/check, mode: 0755}]
    deploy:
      mode: global
      labels: {swarmlite.route: shop.test=80}
volumes:
  data:
secrets:
  greeting: {external: true}
configs:
  check: {file: check.sh}
