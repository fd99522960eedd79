# A MariaDB without accounts, which needs no system tables.
# shellcheck shell=sh
busybox mkdir -p /data/shop /run/mysqld /tmp
exec mariadbd --no-defaults --user=root --datadir=/data --skip-grant-tables --skip-name-resolve --bind-address=0.0.0.0 \
  --innodb-buffer-pool-size=8M --innodb-log-file-size=8M
