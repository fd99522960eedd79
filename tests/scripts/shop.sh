# shellcheck shell=bash
# Sourced with FRAMEWORK [PACKAGE...] after lib.sh. Starts a lab of three nodes for a shop in Python with PostgreSQL, and
# enters its empty project directory.
# shellcheck disable=SC2034,SC2154
framework=$1 more=("${@:2}")
obstacle=$(lab_obstacle)
[ -z "$obstacle" ] || fail "the benchmark cannot run here: $obstacle"
need_packages iproute2 nftables busybox-static python3 curl
if [ -z "${SKEP:-}" ] || [ -z "${SKEP_SHIM:-}" ]; then find_cargo && build_skep --release; fi
version=$(apt-cache depends postgresql | sed -n 's/.*Depends: postgresql-\([0-9]*\)$/\1/p')
postgres=$cache/debian/postgresql python=$cache/debian/$framework bin=/usr/lib/postgresql/$version/bin
unpack "$postgres" "postgresql-client-$version" "postgresql-$version"
unpack_beyond "$python" /dev/null "python3-$framework" python3-psycopg2 python3-gunicorn "${more[@]}"

work=$(mktemp -d -p "${TMPDIR:-/var/tmp}")
export SKEP_LAB=$work/lab DOCKER_HOST=unix://$work/lab/m1/docker.sock
trap 'rm -f "$work/load"; wait; "$SKEP" lab down >/dev/null; rm -rf "$work"' EXIT
mkdir "$work/shop"
cd "$work/shop" || exit
"$SKEP" lab up --managers 1 --workers 2 >/dev/null
mapfile -t nodes < <("$SKEP" lab status | awk 'NR > 1 { print $3 }')
for node in m1 w1 w2; do "$SKEP" lab exec $node -- ip route replace unreachable default; done

make_images() {
  local root=$work/image
  mkdir -p "$root"/{bin,etc,tmp,data,usr/share}
  cp -a "$postgres/usr" "$root"
  cp -a /usr/share/zoneinfo "$root/usr/share"
  cp "$(command -v busybox)" "$root/bin"
  ln -s busybox "$root/bin/sh"
  LD_LIBRARY_PATH=$postgres/usr/lib/$HOSTTYPE-linux-gnu ldd "$root$bin"/{postgres,initdb} | grep -vF "$postgres" |
    grep -o '/lib[^ :]*\.so[^ :]*' | sort -u | xargs cp --parents -L -t "$root"
  printf 'root:x:0:0::/:/bin/sh\npostgres:x:999:999::/:/bin/sh\n' >"$root/etc/passwd"
  chown 999 "$root/data"
  chmod 700 "$root/data"
  tar -C "$root" --exclude './usr/lib/*/libLLVM*' --exclude ./usr/share/doc -c . | "$SKEP" image import - shop.test/postgres >/dev/null
  tar -C "$python" --exclude ./usr/share/doc --exclude ./usr/share/locale -c . | "$SKEP" image import - shop.test/python >/dev/null
}

# The end of a Compose file.
database() {
  cat <<END
  db:
    image: shop.test/postgres
    user: postgres
    stop_signal: SIGINT
    volumes: [data:/data]
    command:
      - sh
      - -c
      - |
        [ -e /data/PG_VERSION ] || { $bin/initdb -A trust /data && echo 'host all all all trust' >>/data/pg_hba.conf; }
        exec $bin/postgres -D /data -h '*' -k '' -c jit=off
volumes:
  data:
END
}
