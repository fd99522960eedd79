# A lab of skep, and a Swarm of Debian's Docker on the same hosts. The caller has read lib.sh.
# shellcheck shell=bash
obstacle=$(lab_obstacle)
[ -z "$obstacle" ] || fail "$obstacle"
need_packages iproute2 nftables iptables busybox-static curl
find_cargo
find_docker_cli
find_docker_engine
if [ -z "${SKEP:-}" ] || [ -z "${SKEP_SHIM:-}" ]; then build_skep --release; fi

work=$(mktemp -d -p "${TMPDIR:-/var/tmp}" skep-swarm.XXXXXX)
export work SKEP_LAB=$work/lab DOCKER_HOST=unix://$work/lab/m1/docker.sock DOCKER_CONFIG=$work/config
daemons=()
ended() {
  set +e
  # With `unshare` its first process ends, and with that everything of dockerd.
  [ ${#daemons[@]} -eq 0 ] || kill -KILL "${daemons[@]}"
  "$SKEP" lab down >/dev/null
  for _ in {1..50}; do
    find /sys/fs/cgroup -depth -type d -path "*/${work##*/}*" -exec rmdir {} + 2>/dev/null && break
    sleep 0.1
  done
  rm -rf "$work"
}
trap ended EXIT
trap 'exit 1' INT TERM
swarm() { DOCKER_HOST=unix://$work/$1/docker.sock "$DOCKER" "${@:2}"; }
skep() { "$SKEP" "$@"; }
address() { skep lab exec "$1" -- ip -4 -o address show eth0 | awk '{ sub("/.*", "", $4); print $4 }'; }
eventually() {
  local end=$((SECONDS + 120))
  until "$@" >"$work/said" 2>&1; do
    ((SECONDS < end)) || fail "$*: $(cat "$work/said")"
    sleep 0.5
  done
}

# What dockerd writes outside its directories is caught in layers above /etc, /run and /opt.
start_docker() {
  hostname "$1"
  mkdir -p "$work/$1"/{etc,etc-work}
  cd "$work/$1" || exit
  mount -t overlay overlay -o "lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/etc-work" /etc
  mount -t tmpfs tmpfs /run
  mount -t tmpfs tmpfs /opt
  PATH="$DOCKER_ENGINE/usr/sbin:$DOCKER_ENGINE/usr/bin:$PATH" dockerd --data-root "$PWD/root" --exec-root "$PWD/exec" \
    --pidfile "$PWD/pid" --host "unix://$PWD/docker.sock" --cgroup-parent "/${work##*/}" \
    --exec-opt native.cgroupdriver=cgroupfs --storage-driver overlay2 &
  wait
}
export -f start_docker

# IMAGE INSTRUCTION WORKER...: starts both clusters on m1 and these workers. The Swarm gets $work/image.tar as IMAGE.
start_both() {
  local image=$1 instruction=$2 node
  shift 2
  nodes=(m1 "$@")
  skep lab up --managers 1 --workers $# >/dev/null
  for node in "${nodes[@]}"; do
    skep lab exec "$node" -- ip route del default
    "$SKEP" lab exec "$node" -- unshare --mount --uts --pid --fork --kill-child --mount-proc bash -euc "start_docker $node" >"$work/$node.log" 2>&1 &
    daemons+=($!)
    disown
  done
  for node in "${nodes[@]}"; do eventually swarm "$node" version; done
  swarm m1 import -c "$instruction" "$work/image.tar" "$image" >/dev/null
  swarm m1 swarm init --advertise-addr "$(address m1)" --listen-addr 0.0.0.0:2477 >/dev/null
  for node in "$@"; do
    swarm m1 save "$image" | swarm "$node" load -q >/dev/null
    swarm "$node" swarm join --listen-addr 0.0.0.0:2477 --token "$(swarm m1 swarm join-token -q worker)" "$(address m1):2477" >/dev/null
  done
}
