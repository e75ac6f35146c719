# Files, their owners, and the data that survives.
x-service: &service
  image: localhost/probe:1
  restart: always

services:
  volumes:
    <<: *service
    image: localhost/probe:volume
    volumes: ["named:/seeded", /anonymous, {type: tmpfs, target: /memory}]
    environment:
      RELEASE: release-1
      START: write /seeded /anonymous /declared /memory
      FACTS: files /seeded /anonymous /declared; fact memory ls /memory

  replicas:
    <<: *service
    image: localhost/probe:volume
    scale: 2
    user: app
    environment: {RELEASE: release-1, START: write /declared, FACTS: files /declared}

  # Directories that do not exist or have no content. A bind mount hides the files of the image.
  directories:
    <<: *service
    volumes: ["./absent:/seeded", "./placeholder:/placeholder", "${HOST_DATA}/missing/data:/host"]
    environment:
      RELEASE: release-1
      START: write /seeded /placeholder /placeholder/cache /host; mkdir -p /seeded/empty; chown 70:70 /seeded/empty
      FACTS: files /seeded /placeholder /host

  # The application changes and deletes tracked files. The second commit changes and deletes others.
  mixed:
    <<: *service
    volumes: ["./state:/state", "./settings.json:/settings.json:rw"]
    environment:
      RELEASE: release-1
      START: >-
        [ -e /state/written-release-1 ] || { echo application | tee /state/edited /settings.json; rm /state/consumed; };
        write /state
      FACTS: files /state /settings.json

  sharing:
    <<: *service
    volumes: ["named:/named:ro", "./absent:/absent:ro", "${HOST_DATA}/missing/data:/host:ro"]
    depends_on: [volumes, directories]
    environment:
      FACTS: fact shared ls /named/written-* /absent/written-* /host/written-*

  # The second commit changes only its files.
  site:
    <<: *service
    volumes: ["./site:/site:ro", "./app.conf:/etc/app.conf:ro"]
    environment:
      FACTS: files /site /etc/app.conf

  numeric-user:
    <<: *service
    user: "70"
    volumes: ["./site/run.sh:/run.sh:ro"]
    environment: {FACTS: files /run.sh}

  configured:
    <<: *service
    volumes: ["./conf:/etc/app", "./writable:/etc/writable:rw"]
    environment: {RELEASE: release-1, START: write /etc/app /etc/writable, FACTS: files /etc/app /etc/writable}

volumes:
  named:
