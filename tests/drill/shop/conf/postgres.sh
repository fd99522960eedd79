# What the entry point of PostgreSQL's image does.
# shellcheck shell=sh
set -e
bin=$(echo /usr/lib/postgresql/*/bin)
echo postgres:x:999:999::/:/bin/sh >/etc/passwd
ln -sf busybox /bin/sh
chown 999 /data
if [ ! -e /data/PG_VERSION ]; then
  start-stop-daemon -S -c 999:999 -x "$bin/initdb" -- -A md5 --pwfile /run/secrets/password /data
  echo 'host all all all md5' >>/data/pg_hba.conf
fi
exec start-stop-daemon -S -c 999:999 -x "$bin/postgres" -- -D /data -h '*' -k '' -c jit=off
