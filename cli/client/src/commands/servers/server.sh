#!/bin/sh
# What `skep cluster` does on a server, as root: server.sh STEP [ARGUMENT...]. Each step may be repeated.
set -eu
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
unset DOCKER_HOST DOCKER_CONTEXT
has() { command -v "$1" >/dev/null; }
sum() { [ ! -e "$1" ] || sha256sum <"$1" | cut -d' ' -f1; }
unit() { systemctl show --value -p "$1" skep 2>/dev/null || true; }
program=$(unit ExecStart | sed -n 's/^{ path=\([^ ]*\) .*/\1/p')
bin=$(dirname "${program:-/usr/local/bin/skep}")

firewall() {
  if has ufw && LC_ALL=C ufw status | grep -q '^Status: active'; then
    echo ufw
  elif has firewall-cmd && firewall-cmd -q --state 2>/dev/null; then
    echo firewalld
  fi
}

has_module() {
  [ -d "/sys/module/$1" ] || modprobe -nq "$1" 2>/dev/null || grep -qw "$1" /proc/filesystems ||
    zcat /proc/config.gz 2>/dev/null | grep -qix "CONFIG_$1=y"
}

# Prints lines KEY=VALUE, and changes nothing.
inspect() {
  echo "hostname=$(uname -n)"
  echo "system=$(uname -s)"
  echo "machine=$(uname -m)"
  echo "connection=${SSH_CONNECTION:-}"
  echo "time=$(date +%s)"
  [ ! -d /run/systemd/system ] || echo systemd=yes
  echo "libc=$(getconf GNU_LIBC_VERSION 2>/dev/null)"
  echo "free=$(df -Pk /var/lib/skep /var/lib 2>/dev/null | awk 'NR == 2 { print $4 }')"
  echo "missing=$(for name in overlay veth bridge vxlan nf_tables; do has_module $name || printf '%s ' $name; done)"
  if grep -qs Y /sys/module/apparmor/parameters/enabled && ! has apparmor_parser; then echo apparmor=incomplete; fi
  echo "listening=$(cat /proc/net/tcp /proc/net/tcp6 2>/dev/null | awk '$4 == "0A" { printf "%s ", $2 }')"
  echo "volumes=$(stat -fc %T /var/lib/skep/volumes /var/lib/skep /var/lib 2>/dev/null | head -n 1)"
  if has_module xfs && [ -e /dev/loop-control ] && has losetup; then echo xfs=yes; fi
  if has mkfs.xfs; then echo xfsprogs=installed; elif has apt-get || has dnf || has zypper; then echo xfsprogs=available; fi
  echo "firewall=$(firewall)"
  [ -z "$program" ] || echo "installed=$("$program" --version)"
  echo "programs=$(sum "/proc/$(unit MainPID)/exe") $(sum "$bin/skep-shim")"
  echo "received=$(sum "$bin/.skep.new") $(sum "$bin/.skep-shim.new")"
  status
}

status() {
  echo "process=$(unit MainPID)"
  echo "state=$(unit ActiveState)"
  [ -z "$program" ] || printf 'info=%s\n' "$(timeout 30 "$program" info --format json 2>/dev/null | tr -d '\n')"
}

# NAME SUM: takes a program from standard input, and puts it beside the installed one.
receive() {
  mkdir -p "$bin"
  part=$bin/.$1.$$
  trap 'rm -f "$part"' EXIT
  trap 'exit 1' HUP PIPE TERM
  cat >"$part"
  [ "$(sum "$part")" = "$2" ] || { echo "$1 has not arrived whole" >&2; exit 1; }
  chmod 755 "$part"
  [ "$1" != skep ] || "$part" --version
  mv "$part" "$bin/.$1.new"
}

# Runs the programs that were received. Standard input has the unit, for a server without one.
activate() {
  text=$(cat)
  sync "$bin/.skep.new" "$bin/.skep-shim.new"
  mv "$bin/.skep-shim.new" "$bin/skep-shim"
  mv "$bin/.skep.new" "$bin/skep"
  if [ -z "$program" ]; then
    getent group skep >/dev/null || groupadd --system skep
    # The docker CLI runs `docker system dial-stdio` here for ssh://, which skep understands.
    has docker || ln -sf skep "$bin/docker"
    printf '%s\n' "$text" >/etc/systemd/system/.skep.new
    mv /etc/systemd/system/.skep.new /etc/systemd/system/skep.service
    systemctl daemon-reload
  fi
  systemctl enable --quiet skep
  timeout 300 systemctl restart skep || { journalctl -q --no-pager -o cat -n 10 _SYSTEMD_UNIT=skep.service >&2; exit 1; }
}

# KEY VALUE: a setting of the daemon.
configure() {
  file=/etc/skep/daemon.yml
  ! grep -qsx "$1: $2" $file || return 0
  mkdir -p /etc/skep
  touch $file
  cp -p $file $file.new
  { grep -v "^$1:" $file || true; echo "$1: $2"; } >$file.new
  mv $file.new $file
  [ "$(unit ActiveState)" != active ] || timeout 300 systemctl restart skep
}

# PORT/PROTOCOL...
open_ports() {
  for port; do
    case $(firewall) in
    ufw) ufw allow "$port" comment skep ;;
    firewalld) firewall-cmd --add-port="$port" && firewall-cmd --permanent --add-port="$port" ;;
    esac
  done
}

install_xfsprogs() {
  if has apt-get; then
    set -- env DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=120 --no-install-recommends install xfsprogs
    # A new server may have no lists of packages yet.
    "$@" || { apt-get -q update && "$@"; }
  elif has dnf; then
    dnf -qy install xfsprogs
  else
    zypper -qn install xfsprogs
  fi
}

skep() { exec "$bin/skep" "$@"; }

"$@"
