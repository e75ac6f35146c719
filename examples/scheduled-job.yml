# A job that requests a URL of a web application every night, as applications with a cron endpoint require.
services:
  app:
    image: nginx:1.27-alpine

  nightly:
    image: alpine:3.22
    entrypoint: [/bin/sh, -c, "wget -q -O - http://app/"]
    deploy:
      mode: replicated-job
      labels:
        swarmlite.cron.schedule: "30 2 * * *"
        swarmlite.cron.timezone: Europe/Zurich
      restart_policy:
        condition: on-failure
        max_attempts: 3
