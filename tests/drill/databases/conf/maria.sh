# A MariaDB without accounts. It writes its pages back at once, because recovery would otherwise repair a page that the
# copy lacks from the log.
# shellcheck shell=sh
busybox mkdir -p /data/ledger /run/mysqld /tmp
exec mariadbd --no-defaults --user=root --datadir=/data --skip-grant-tables --skip-name-resolve --bind-address=0.0.0.0 \
  --innodb-buffer-pool-size=32M --innodb-log-file-size=8M --innodb-flush-method=O_DIRECT \
  --innodb-max-dirty-pages-pct=0 "$@"
