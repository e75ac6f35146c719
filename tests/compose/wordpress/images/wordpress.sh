#!/bin/sh
# Copies WordPress into an empty volume, and runs PHP-FPM. Owners are set only then, so a move must keep them.
set -eu

cd /var/www/html
if [ ! -e wp-config.php ]; then
    tar -C /usr/share/wordpress --dereference --exclude=./wp-config.php -cf - . | tar -xf -
    cp /wp-config.php .
    chown -R www-data: .
fi
exec /usr/sbin/php-fpm?.* --nodaemonize
