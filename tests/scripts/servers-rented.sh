# The parts `rented` and `small` of tests/scripts/servers.
# shellcheck shell=bash disable=SC2154 # that script sets the variables

# MACHINE: as a provider hands it over, with a user who needs sudo.
rent() {
  "$vm" image rented bookworm ufw,sudo,busybox-static,postgresql
  "$vm" up "$1" rented
  on "$1" 'systemctl disable -q --now postgresql && useradd -m admin && cp -r /root/.ssh /home/admin &&
    chown -R admin /home/admin && echo "admin ALL=NOPASSWD: ALL" >/etc/sudoers.d/admin'
}

rented() {
  local number user=("${user[@]}" DOCKER_HOST=ssh://admin@a)
  find_docker_cli
  for number in 12 13; do
    rent m$number
    on m$number "ip link add eth1 link eth0 type vlan id 7 && ip address add 198.18.7.$number/24 dev eth1 && ip link set eth1 up"
  done
  on m12 'ufw allow 22/tcp && ufw --force enable' >/dev/null
  proves 'a wrong interface is refused' '198.18.7.12 on eth1' here skep cluster create -y --interface eth9 admin@a admin@b
  proves 'a sudo user forms a cluster' 'The cluster is ready' here skep cluster create -y --interface eth1 admin@a admin@b
  proves 'and uses it at once' 'm12 Ready Leader m13 Ready' nodes
  proves 'also with the docker CLI' m13 here "$DOCKER" node ls
  proves 'the manager listens on the private interface' 198.18.7.12:2377 on m12 'ss -ltn'
  proves 'and ufw is open only there' '2377/tcp on eth1' on m12 'ufw status'

  mkdir -p "$work/broken/bin"
  cp /bin/true "$work/broken/bin/skep" && cp /bin/true "$work/broken/bin/skep-shim"
  tar -C "$work" -czf "$work/broken.tar.gz" broken
  proves 'an upgrade whose daemon does not start is undone' 'the programs from before' \
    here skep cluster upgrade -y --programs "$work/broken.tar.gz"
  soon 'and the node is back' active on m13 "skep info --format '{{.Swarm.LocalNodeState}}'"
  on m13 'skep swarm leave' >/dev/null
  on m12 'skep swarm leave --force' >/dev/null
  behind_nat
}

# The machines get the public addresses 198.18.1.12 and .13, which they do not know.
behind_nat() {
  local number create=(here skep cluster create admin@198.18.1.12 admin@198.18.1.13)
  here sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{all,lan}.send_redirects=0
  here ip route add 198.18.1.0/24 dev lan
  here nft -f - <<'END'
table ip cloud {
  map private { type ipv4_addr : ipv4_addr; elements = { 198.18.1.12 : 198.18.0.12, 198.18.1.13 : 198.18.0.13 }; }
  map public { type ipv4_addr : ipv4_addr; elements = { 198.18.0.12 : 198.18.1.12, 198.18.0.13 : 198.18.1.13 }; }
  chain arriving { type nat hook prerouting priority -100; dnat to ip daddr map @private; }
  chain own { type nat hook output priority -100; dnat to ip daddr map @private; }
  chain leaving { type nat hook postrouting priority 100; ct status dnat snat to ip saddr map @public; }
  chain firewall { type filter hook forward priority 0; udp dport 51820 drop; }
}
END
  here sysctl -qew net.bridge.bridge-nf-call-iptables=0
  proves 'servers in one network behind NAT use it' 'join as 198.18.0.13' "${create[@]}" --dry-run
  for number in 12 13; do here bridge link set dev m$number isolated on; done
  proves 'and those in two their public addresses' 'join as 198.18.1.13' "${create[@]}" --dry-run
  proves "the provider's firewall fails the command" 'let UDP 51820 pass' "${create[@]}" -y
  soon 'and is a finding' NodeTunnelClosed here skep top
  here nft flush chain ip cloud firewall
  proves 'once it is open, the cluster is ready' 'The cluster is ready' "${create[@]}" -y
  here skep service create -d --name web --constraint node.hostname==m13 -p 8080:80 skep/whoami >/dev/null
  soon 'and the mesh spans it' Hostname here curl -s -m 20 http://198.18.1.12:8080/
}

sql() { on m12 "psql -h 127.0.0.1 -U postgres -qtAc '$1'"; }

# CULPRIT TEXT: a finding has the text within a minute, while SSH and the site answer.
survives() {
  local began=$SECONDS
  patience=60 proves "a finding names $1" "$2" here skep top
  echo "         after $((SECONDS - began)) s"
  proves 'SSH takes a new login' m12 here ssh admin@a hostname
  proves 'the site answers' Hostname here curl -s -m 20 http://198.18.0.12:8080/
}
is_whole() { soon 'the database has all rows' 200010000 sql 'select sum(n) from orders'; }

# NAME COMMAND: runs a task, with the machine's programs.
misbehave() {
  here skep service create -d --name "$1" --restart-condition none --stop-signal KILL \
    --mount type=bind,src=/usr,dst=/usr,ro 127.0.0.1:1/base sh -c "$2" >/dev/null
}

small() {
  local bin=/usr/lib/postgresql/15/bin started
  rent m12
  proves 'one machine is a cluster' 'The cluster is ready' here skep cluster create -y admin@a
  on m12 'mkdir -p /tmp/base/{bin,etc,data,tmp} && cd /tmp/base && cp /bin/busybox bin/ && ln -s busybox bin/sh &&
    ln -s usr/lib usr/lib64 . && cp /etc/passwd etc/ && chown postgres data && tar -c . | skep image import - 127.0.0.1:1/base' >/dev/null
  mkdir -p "$work"/{shop,greedy}
  cat >"$work/shop/compose.yml" <<END
services:
  web: {image: skep/whoami, ports: ["8080:80"], restart: always}
  db:
    image: 127.0.0.1:1/base
    user: postgres
    restart: always
    ports: ["127.0.0.1:5432:5432"]
    volumes: [data:/data, /usr:/usr:ro]
    command:
      - sh
      - -c
      - |
        [ -e /data/PG_VERSION ] || { $bin/initdb -A trust /data && echo 'host all all all trust' >>/data/pg_hba.conf; }
        exec $bin/postgres -D /data -h '*' -k '' -c jit=off
volumes:
  data:
END
  here skep apply -f "$work/shop/compose.yml" >/dev/null
  soon 'PostgreSQL runs' accepting on m12 'pg_isready -h 127.0.0.1'
  sql 'create table orders as select generate_series(1, 20000) n'
  started=$(sql 'select pg_postmaster_start_time()')

  misbehave cache 'dd if=/dev/zero bs=380M count=1 | { head -c 1 >/dev/null; echo full; sleep 9999; }'
  soon 'a task holds more memory than a build can get' full here skep service logs cache
  printf 'FROM 127.0.0.1:1/base\nRUN dd if=/dev/zero of=/dev/null bs=900M count=1\n' >"$work/greedy/Dockerfile"
  proves 'a build that wants all memory fails, and says so' 'out of memory: builds get' here skep build "$work/greedy"
  survives 'the build' 'killed a process of a build;'
  is_whole
  here skep service rm cache >/dev/null

  misbehave leak 'perl -e "for (1..200) { push @all, q(x) x 1e7; select undef, undef, undef, 0.2 }"'
  soon 'a task leaks memory until it is killed' Failed here skep service ps leak
  survives 'that task' 'killed a process of service leak'
  is_whole
  here skep service rm leak >/dev/null

  misbehave zombies 'perl -MPOSIX -e "for (1..10000) { (fork // last) or _exit 0 } warn qq(refused\n); sleep"'
  soon 'a task leaks processes until it gets no more' refused here skep service logs zombies
  survives 'that task' 'service zombies has'
  is_whole
  here skep service rm zombies >/dev/null
  proves 'the database has run throughout' "$started" sql 'select pg_postmaster_start_time()'

  misbehave logger 'busybox sleep 1; /usr/bin/fallocate -l 17G /app.log; head -c 100000000 /dev/zero >>/app.log; sleep 9999'
  soon 'a task fills the disk' 100% on m12 'df /'
  survives 'its file' 'mostly /app.log'
  proves 'and can be removed' logger here skep service rm logger
  soon 'which frees the disk' 'ok      m12: storage' here skep doctor -v
  is_whole
}
