#!/bin/sh
# Creates an empty database unless the volume has one, and runs the server.
set -eu

options='--no-defaults --user=mysql --datadir=/var/lib/mysql --innodb-log-file-size=8M --skip-name-resolve'
[ -d /var/lib/mysql/mysql ] || mariadb-install-db $options --skip-test-db
cat >/run/mysqld/init.sql <<END
CREATE DATABASE IF NOT EXISTS wordpress;
GRANT ALL ON wordpress.* TO wordpress IDENTIFIED BY '$MARIADB_PASSWORD';
END
exec mariadbd $options --init-file=/run/mysqld/init.sql
