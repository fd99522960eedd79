# A PostgreSQL with data checksums and a small log.
# shellcheck shell=sh
set -e
bin=$(echo /usr/lib/postgresql/*/bin)
echo postgres:x:999:999::/:/bin/sh >/etc/passwd
ln -sf busybox /bin/sh
chown 999 /data
if [ ! -e /data/PG_VERSION ]; then
  start-stop-daemon -S -c 999:999 -x "$bin/initdb" -- -A trust --data-checksums --wal-segsize=1 /data
  echo 'host all all all trust' >>/data/pg_hba.conf
fi
exec start-stop-daemon -S -c 999:999 -x "$bin/postgres" -- -D /data -h '*' -k '' -c jit=off -c min_wal_size=4MB
