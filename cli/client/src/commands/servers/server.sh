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
record=/var/lib/skep-upgrade.json

firewall() {
  if has ufw && LC_ALL=C ufw status | grep -q '^Status: active'; then
    echo ufw
  elif has firewall-cmd && firewall-cmd -q --state 2>/dev/null; then
    echo firewalld
  elif drops_input iptables || drops_input ip6tables; then
    echo iptables
  fi
}

# The rules for incoming packets that drop all that is left.
drop_all='^-A INPUT (-m comment --comment ("[^"]*"|[^ ]*) )?-j (DROP|REJECT)'

# PROGRAM: whether it drops the incoming packets that no rule accepts.
drops_input() { "$1" -w 5 -S INPUT 2>/dev/null | grep -Eq "^-P INPUT DROP|$drop_all"; }

has_module() {
  [ -d "/sys/module/$1" ] || modprobe -nq "$1" 2>/dev/null || grep -qw "$1" /proc/filesystems ||
    zcat /proc/config.gz 2>/dev/null | grep -qix "CONFIG_$1=y"
}

# The user who has logged in, if the daemon's socket is closed to that user.
outsider() {
  [ "${SUDO_USER:-root}" = root ] || id -nG "$SUDO_USER" | tr ' ' '\n' | grep -qx skep || echo "$SUDO_USER"
}

# Prints lines KEY=VALUE, and changes nothing.
inspect() {
  echo "hostname=$(uname -n)"
  echo "system=$(uname -s)"
  echo "machine=$(uname -m)"
  echo "kernel=$(uname -r)"
  echo "addresses=$(ip -o address show scope global 2>/dev/null | awk '{ sub("/.*", "", $4); printf "%s,%s ", $2, $4 }')"
  echo "keys=$(cat /etc/ssh/ssh_host_*_key.pub 2>/dev/null | awk '{ printf "%s ", $2 }')"
  echo "outsider=$(outsider)"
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
  echo "lacking=$(for name in git ssh; do has $name || printf '%s ' $name; done)"
  echo "firewall=$(firewall)"
  [ -z "$program" ] || echo "installed=$("$program" --version)"
  echo "running=$("/proc/$(unit MainPID)/exe" --version 2>/dev/null)"
  if dpkg -s skep >/dev/null 2>&1 || rpm -q skep >/dev/null 2>&1; then echo packaged=yes; fi
  echo "programs=$(sum "/proc/$(unit MainPID)/exe") $(sum "$bin/skep-shim")"
  echo "files=$(sum "$bin/skep") $(sum "$bin/skep-shim")"
  echo "received=$(sum "$bin/.skep.new") $(sum "$bin/.skep-shim.new")"
  recorded
  status
}

status() {
  echo "process=$(unit MainPID)"
  echo "state=$(unit ActiveState)"
  [ ! -e "$bin/.skep.old" ] || echo undo=possible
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

# Installs the programs that were received.
replace() {
  sync "$bin/.skep.new" "$bin/.skep-shim.new"
  mv "$bin/.skep-shim.new" "$bin/skep-shim"
  mv "$bin/.skep.new" "$bin/skep"
}

last_lines() { journalctl -q --no-pager -o cat -n 10 _SYSTEMD_UNIT=skep.service || true; }
stop() { timeout 300 systemctl stop skep; }
start() { timeout 300 systemctl start skep || { last_lines >&2; exit 1; }; }

# BYTES: takes the record of an upgrade that stops all daemons from standard input. The socket's users may read it.
record() {
  (umask 027 && cat >"$record.new")
  chgrp skep "$record.new" 2>/dev/null || true
  sync "$record.new"
  # A client that is killed sends only a part.
  [ "$(wc -c <"$record.new")" = "$1" ] || { rm "$record.new"; echo "the record has not arrived whole" >&2; exit 1; }
  mv "$record.new" "$record"
}

recorded() { printf 'record=%s\n' "$(cat "$record" 2>/dev/null)"; }

# Runs the programs that were received. Standard input has the unit, for a server without one.
activate() {
  text=$(cat)
  [ -z "$program" ] || for name in skep-shim skep; do ln -f "$bin/$name" "$bin/.$name.old"; done
  replace
  if [ -z "$program" ]; then
    getent group skep >/dev/null || groupadd --system skep
    printf '%s\n' "$text" >/etc/systemd/system/.skep.new
    mv /etc/systemd/system/.skep.new /etc/systemd/system/skep.service
    systemctl daemon-reload
  fi
  systemctl enable --quiet skep
  ! timeout 300 systemctl restart skep || return 0
  said=$(last_lines)
  # Here, because the client may be gone.
  undo || true
  echo "$said" >&2
  exit 1
}

# Returns to the programs from before `activate`, which can then be repeated.
undo() {
  [ -e "$bin/.skep.old" ] || return 0
  for name in skep-shim skep; do
    [ ! -e "$bin/.$name.old" ] || { ln -f "$bin/$name" "$bin/.$name.new" && mv "$bin/.$name.old" "$bin/$name"; }
  done
  timeout 300 systemctl restart skep
}

confirm() { rm -f "$bin/.skep.old" "$bin/.skep-shim.old" "$record"; }

# Lets the user who has logged in reach the daemon by ssh://.
admit() {
  [ -z "$(outsider)" ] || gpasswd -a "$SUDO_USER" skep
  # The docker CLI runs `docker system dial-stdio` here, which skep understands.
  has docker || ln -sf "$bin/skep" /usr/local/bin/docker
}

# PORT ADDRESS...: the host keys of the servers that this one finds there.
host_keys() { ssh-keyscan -T 5 -p "$@" 2>/dev/null || true; }

# ADDRESS PORT. A server without bash cannot tell.
connects() { ! has bash || timeout 10 bash -c ': <>"/dev/tcp/$0/$1"' "$1" "$2"; }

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

# INTERFACE PORT/PROTOCOL...: on all interfaces if that is empty.
open_ports() {
  interface=$1
  shift
  for port; do
    case $(firewall) in
    ufw)
      if [ -z "$interface" ]; then
        ufw allow "$port" comment skep
      else
        ufw allow in on "$interface" to any port "${port%/*}" proto "${port#*/}" comment skep
      fi
      ;;
    firewalld)
      zone=$(firewall-cmd --get-zone-of-interface="${interface:-none}" 2>/dev/null) || zone=$(firewall-cmd --get-default-zone)
      firewall-cmd --zone="$zone" --add-port="$port"
      firewall-cmd --zone="$zone" --permanent --add-port="$port"
      ;;
    iptables)
      rule="${interface:+-i $interface }-p ${port#*/} -m ${port#*/} --dport ${port%/*} -m comment --comment skep -j ACCEPT"
      accept iptables "$rule" /etc/iptables/rules.v4 /etc/sysconfig/iptables
      accept ip6tables "$rule" /etc/iptables/rules.v6 /etc/sysconfig/ip6tables
      ;;
    esac
  done
}

# PROGRAM RULE FILE...: inserts a rule after those of the administrator, and into the first file that is loaded at boot.
# Saving the whole table would also save the rules of Docker and of the daemon.
accept() {
  drops_input "$1" || return 0
  # The line of the policy comes before that of the first rule.
  line=$("$1" -w 5 -S INPUT | awk -v last="$drop_all" '$0 ~ last && !found { found = NR } END { print found ? found : NR + 1 }')
  # shellcheck disable=SC2086 # The rule has several words.
  "$1" -w 5 -C INPUT $2 2>/dev/null || "$1" -w 5 -I INPUT $((line - 1)) $2
  saved="-A INPUT $2"
  shift 2
  for file; do
    grep -qsx '\*filter' "$file" || continue
    ! grep -qxF -- "$saved" "$file" || return 0
    cp -p "$file" "$file.new"
    awk -v rule="$saved" -v last="$drop_all" '
      /^\*/ { is_due = $0 == "*filter" }
      is_due && ($0 ~ last || $0 == "COMMIT") { print rule; is_due = 0 }
      { print }' "$file" >"$file.new"
    sync "$file.new"
    mv "$file.new" "$file"
    return 0
  done
  echo unsaved=yes
}

# NAME...: git, ssh or xfsprogs.
install_programs() {
  for name; do
    shift
    case $name in
    git) if has apt-get; then set -- "$@" git ca-certificates; else set -- "$@" git-core; fi ;;
    ssh) if has apt-get; then set -- "$@" openssh-client; else set -- "$@" openssh-clients; fi ;;
    *) set -- "$@" "$name" ;;
    esac
  done
  if has apt-get; then
    set -- env DEBIAN_FRONTEND=noninteractive apt-get -qy -o DPkg::Lock::Timeout=120 --no-install-recommends install "$@"
    # A new server may have no lists of packages yet.
    "$@" || { apt-get -q update && "$@"; }
  elif has dnf; then
    dnf -qy install "$@"
  else
    zypper -qn install "$@"
  fi
}

skep() { exec "$bin/skep" "$@"; }

"$@"
