# Stand-ins for the official images, with the same volumes. The base image has Debian's packages.
FROM localhost/debian:1 AS mariadb
RUN rm -r /var/lib/mysql && install -d -o mysql -g mysql /var/lib/mysql /run/mysqld
COPY mariadb.sh /
VOLUME /var/lib/mysql
CMD ["sh", "/mariadb.sh"]

FROM localhost/debian:1 AS wordpress
RUN sed -i 's/^listen = .*/listen = 9000\nclear_env = no/' /etc/php/*/fpm/pool.d/www.conf && mkdir -p /run/php
COPY wordpress.sh wp-config.php /
ENV PHP_INI_SCAN_DIR=:/etc/php/custom
VOLUME /var/www/html
STOPSIGNAL SIGQUIT
CMD ["sh", "/wordpress.sh"]

FROM localhost/debian:1 AS nginx
RUN rm /etc/nginx/sites-enabled/default
STOPSIGNAL SIGQUIT
CMD ["nginx", "-g", "daemon off;"]
