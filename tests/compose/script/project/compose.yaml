services:
  db:
    image: localhost/script:1
    container_name: shop_postgres
    restart: unless-stopped
    command: [app, serve, db]
    volumes: [rows:/rows, journal:/journal]
    healthcheck: {test: [CMD, test, -e, /dev/shm/ready], interval: 1s}
  web:
    build: .
    restart: unless-stopped
    command: [app, serve, web]
    environment: {GREETING: "${GREETING}"}
    volumes: [./app.conf:/etc/app.conf:ro, journal:/journal]
    depends_on: {db: {condition: service_healthy}}
  worker:
    image: localhost/script:1
    restart: unless-stopped
    command: [app, serve, worker]
    volumes: [journal:/journal]
    depends_on: [web]
  tools:
    image: localhost/script:1
    profiles: [tools]
    environment: {ROLE: tools}
    volumes: [rows:/rows]
    depends_on: [db]
volumes: {rows: {}, journal: {}}
