services:
  db:
    image: localhost/mariadb:1
    restart: always
    environment:
      MARIADB_PASSWORD: ${DB_PASSWORD}
    volumes:
      - db:/var/lib/mysql
    healthcheck:
      test: mariadb --host 127.0.0.1 --user wordpress --password=$$MARIADB_PASSWORD --execute 'SELECT 1'
      interval: 2s
      start_period: 3m

  wordpress:
    image: localhost/wordpress:1
    restart: always
    depends_on:
      db:
        condition: service_healthy
    environment:
      WORDPRESS_DB_HOST: db
      WORDPRESS_DB_PASSWORD: ${DB_PASSWORD}
    volumes:
      - html:/var/www/html
      - ./uploads:/var/www/html/wp-content/uploads
      - ./php.ini:/etc/php/custom/php.ini

  nginx:
    image: localhost/nginx:1
    restart: always
    depends_on:
      - wordpress
    ports:
      # Visitors keep the address of the first server after its drain.
      - {published: 8080, target: 80, mode: ingress}
    volumes:
      - html:/var/www/html
      - ./uploads:/srv/wp-content/uploads:ro
      - ./nginx:/etc/nginx/conf.d

volumes:
  db:
  html:
