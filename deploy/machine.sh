# Checks that this machine can build skep and run a lab, before anything is compiled. Part of lib.sh.
# shellcheck shell=bash

# Why a lab cannot run here, in one sentence; nothing when it can. Links and rules are tried once `ip` and `nft` exist.
lab_obstacle() {
  local advice='use a real or virtual machine, or a container as in .github/workflows/stages.yml'
  if [ "$EUID" -ne 0 ]; then
    echo 'network namespaces, mounts and cgroups need root: run it with sudo'
  elif ! unshare --net --mount --pid --fork --mount-proc true 2>/dev/null; then
    echo "this machine does not allow new namespaces: $advice"
  elif ! can_create_cgroup; then
    echo "no cgroup with controllers can be created in /sys/fs/cgroup: $advice"
  elif ! unshare --net sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward' 2>/dev/null; then
    echo "/proc/sys is read-only, or the capability NET_ADMIN is missing: $advice"
  elif [ ! -c /dev/net/tun ]; then
    echo "/dev/net/tun is missing: $advice"
  elif has_apparmor && [ ! -r /sys/kernel/security/apparmor/profiles ]; then
    echo "the kernel has AppArmor, whose profiles cannot be read: run \`mount -t securityfs securityfs /sys/kernel/security\`"
  elif command -v ip >/dev/null &&
    ! unshare --net sh -c 'ip link add type veth && ip link add type bridge && ip link add type vxlan id 1 dstport 4789' 2>/dev/null; then
    echo "the kernel cannot create veth, bridge or VXLAN links: install its modules, or $advice"
  elif command -v nft >/dev/null &&
    ! unshare --net nft 'add table inet t; add chain inet t c { type nat hook postrouting priority 0; }; add rule inet t c masquerade' 2>/dev/null; then
    echo "the kernel has no nftables with NAT: install its modules, or $advice"
  fi
}

has_apparmor() { grep -qs '^Y' /sys/module/apparmor/parameters/enabled; }

can_create_cgroup() {
  local root=/sys/fs/cgroup probe
  [ -e $root/cgroup.controllers ] || root=$root/pids
  # The top of a container's own cgroup namespace cannot pass controllers down while it has processes.
  [ ! -e $root/cgroup.type ] || ! grep -qs . $root/cgroup.procs || return 1
  [ -e $root/cgroup.procs ] && probe=$(mktemp -d $root/skep-probe.XXXXXX 2>/dev/null) && rmdir "$probe"
}

# PATH: that folder, or the nearest one above it that exists.
existing_folder() {
  local folder=$1
  until [ -d "$folder" ]; do folder=$(dirname "$folder"); done
  printf '%s\n' "$folder"
}

# FOLDER...: ends the script unless containers can have their layers there. A container's own overlayfs cannot hold them.
need_overlays() {
  local folder probe refusal
  for folder in "$@"; do
    probe=$(mktemp -d -p "$(existing_folder "$folder")") || fail "no cluster can start here: $folder is not writable"
    mkdir "$probe"/{lower,upper,work,merged}
    refusal=$(cd "$probe" && unshare --mount mount -t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged 2>&1) ||
      refusal="no cluster can start here: overlayfs cannot keep layers in $folder ($(stat -f -c %T "$probe")): in a container, make that folder a volume"
    rm -r "$probe"
    [ -z "$refusal" ] || fail "$refusal"
  done
}

# Ends the script unless process 1 reaps orphans. Daemons and shims outlive their parents, and would never seem to end.
need_reaper() {
  local orphan _
  orphan=$(sleep 0.05 >/dev/null & echo $!)
  for _ in {1..100}; do
    [ -e "/proc/$orphan" ] || return 0
    sleep 0.05
  done
  fail 'no cluster can start here: process 1 does not reap orphans: start the container with --init'
}

# FOLDER GIB...: ends the script unless each folder can grow to its size. Those on one file system add up.
need_disk() {
  local -A wanted=() folders=() free=()
  local folder device used
  while [ $# -gt 0 ]; do
    folder=$(existing_folder "$1") device=$(stat -c %d "$folder") used=0
    [ "$folder" != "$1" ] || [ -k "$1" ] || used=$(du -smx "$1" 2>/dev/null | cut -f 1) || true
    wanted[$device]=$((${wanted[$device]:-0} + ($2 * 1024 > used ? $2 * 1024 - used : 0)))
    folders[$device]=${folders[$device]:+${folders[$device]} and }$1
    free[$device]=$(($(stat -f -c '%a * %S' "$folder") / 1048576))
    shift 2
  done
  for device in "${!wanted[@]}"; do
    [ "${free[$device]}" -ge "${wanted[$device]}" ] ||
      fail "too little disk space for ${folders[$device]}: this needs ${wanted[$device]} MiB, and ${free[$device]} MiB are free"
  done
}

# The MiB that this script may use: free memory and swap, or the limit of one of its cgroups.
available_memory() {
  local controllers path root limits=()
  while IFS=: read -r _ controllers path; do
    case $controllers in
      '') root=/sys/fs/cgroup ;;
      memory) root=/sys/fs/cgroup/memory ;;
      *) continue ;;
    esac
    while :; do
      limits+=("$root$path"/memory.{max,limit_in_bytes})
      [ -n "$path" ] || break
      path=${path%/*}
    done
  done </proc/self/cgroup
  { awk '/^(MemAvailable|SwapFree):/ { sum += $2 } END { printf "%.0f\n", sum * 1024 }' /proc/meminfo; cat "${limits[@]}" 2>/dev/null || true; } |
    awk '/^[0-9]+$/ && (NR == 1 || $1 < least) { least = $1 } END { printf "%d\n", least / 1048576 }'
}

# MIB: ends the script unless that much memory is available. Sets `processors` to as many as the memory can keep busy.
need_memory() {
  local available
  available=$(available_memory)
  [ "$available" -ge "$1" ] || fail "too little memory: this needs $1 MiB, and $available MiB are available: end other programs, add swap, or raise the limit of the container or cgroup"
  processors=$(nproc)
  [ $((available / $1)) -ge "$processors" ] || processors=$((available / $1))
  export CARGO_BUILD_JOBS=${CARGO_BUILD_JOBS:-$processors}
}
