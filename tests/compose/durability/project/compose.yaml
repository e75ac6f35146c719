services:
  notes:
    image: localhost/notes:1
    restart: always
    init: true
    ports:
      - "8080:8000"
    volumes:
      - ./app.db:/app/app.db

  # RabbitMQ names its data directory after the host name, which this file leaves to the engine.
  queue:
    image: localhost/rabbitmq:1
    restart: always
    volumes:
      - queue:/var/lib/rabbitmq

volumes:
  queue:
