# The clients and servers that tests and benchmarks run. Each is the distribution's or a fixed version, whatever else the
# machine has, and is put on the PATH or named in a variable. Part of lib.sh.
# shellcheck shell=bash disable=SC2154 # deploy/lib.sh sets `cache`

by_apt='check the network, and that apt has the sources of Debian 12 or later'

# What a lab runs.
find_lab_programs() {
  local program
  for program in iproute2:usr/bin/ip nftables:usr/sbin/nft; do
    debian_program "${program%:*}" "${program#*:}" || fail "the tests need the package ${program%:*}, which cannot be downloaded: $by_apt"
  done
}

# What `skep lab up --disks` runs.
find_disk_programs() {
  local program
  for program in xfsprogs:usr/sbin/mkfs.xfs e2fsprogs:usr/sbin/mkfs.ext4; do
    debian_program "${program%:*}" "${program#*:}" || fail "the tests need the package ${program%:*}, which cannot be downloaded: $by_apt"
  done
}

# What the unit and kernel tests run.
find_tools() {
  local program
  find_lab_programs
  find_disk_programs
  for program in iproute2:usr/sbin/bridge procps:usr/{bin/ps,bin/kill,sbin/sysctl} curl:usr/bin/curl skopeo:usr/bin/skopeo \
    docker-registry:usr/bin/docker-registry xfsprogs:usr/sbin/{xfs_io,xfs_growfs}; do
    debian_program "${program%:*}" "${program#*:}" || fail "the tests need the package ${program%:*}, which cannot be downloaded"
  done
  debian_program runc usr/sbin/runc || left_out 'runc' "$by_apt"
  find_busybox
  find_docker_cli
  find_restic
}

# What the journeys run.
find_journey_clients() {
  find_tools
  find_kubectl
  find_compose
}

# What all end-to-end tests run.
find_clients() {
  find_journey_clients
  find_nginx
  find_python_clients
  find_node_clients
  find_traefik
  find_backup_peers
  find_stand_ins
  find_helm
  conda_variable DOCKER_LATER docker-cli=29.5.2 bin/docker
  conda_variable BUILDX docker-buildx=0.34.1 bin/docker-buildx
  debian_variable PROMETHEUS prometheus usr/bin/prometheus || left_out Prometheus "$by_apt"
  debian_variable BUILDAH buildah usr/bin/buildah || left_out buildah "$by_apt"
  debian_variable PODMAN podman usr/bin/podman || left_out podman "$by_apt"
  { debian_program git usr/bin/git && debian_program openssh-client usr/bin/ssh && debian_program openssh-client usr/bin/ssh-keygen &&
    debian_variable SSHD openssh-server usr/sbin/sshd; } || left_out 'git and OpenSSH, for followed repositories' "$by_apt"
  # Let's Encrypt's test authority, and its name server.
  { unpack "$cache/debian/pebble" pebble && export PEBBLE=$cache/debian/pebble/usr/bin; } || left_out 'Pebble, for ACME' "$by_apt"
  debian_variable KNOTD knot usr/sbin/knotd || left_out 'Knot DNS, for wildcard certificates' "$by_apt"
  debian_program chromium usr/lib/chromium/chromium || left_out Chromium "$by_apt"
}

find_helm() { conda_variable HELM kubernetes-helm=4.2.0 bin/helm; }

# The clients of earlier years, for `deploy/test release`.
find_earlier_clients() {
  find_distribution_cli || fail "the distribution's docker CLI cannot be downloaded"
  conda_variable KUBECTL_EARLIER kubernetes-client=1.32.2 bin/kubectl
  # docker-compose 1.29, the last one in Python, gets the libraries of its time and a PyYAML that can still be installed.
  local place=$cache/python/compose-1.29
  if pip_install "$place" --no-deps docker-compose==1.29.2 dockerpty==0.4.1 &&
    pip_install "$place" docker==5.0.3 'PyYAML>=6' 'docopt<1' 'texttable<2' 'websocket-client<1' 'python-dotenv<1' 'distro<2' \
      'jsonschema<4' 'requests<2.29' 'urllib3<2' 'setuptools<81'; then
    export COMPOSE_EARLIER=$place/bin/docker-compose
  else
    left_out 'docker-compose 1.29' 'it needs PyPI, and a Python of its time'
  fi
}

# A static busybox as BUSYBOX, the content of most images, and on the PATH.
find_busybox() {
  unpack "$cache/debian/busybox" busybox-static || fail 'the tests need the package busybox-static, which cannot be downloaded'
  export BUSYBOX=$cache/debian/busybox/usr/bin/busybox
  mkdir -p "$cache/bin"
  ln -sf "$BUSYBOX" "$cache/bin/"
}

# The recorded answers of tests/differential/ are those of this version.
find_docker_cli() { conda_variable DOCKER docker-cli=28.3.1 bin/docker; }

# The distribution's docker CLI as DOCKER_EARLIER: 20.10 on Debian 12, 26.1 on Debian 13.
find_distribution_cli() {
  [ -e "$cache/debian/docker.io/unpacked" ] || ! debian_variable DOCKER_EARLIER docker-cli usr/bin/docker || return 0
  debian_variable DOCKER_EARLIER docker.io usr/bin/docker
}

# Docker's engine of the distribution as DOCKER_ENGINE, a folder.
find_docker_engine() {
  export DOCKER_ENGINE=$cache/debian/docker-engine
  unpack "$DOCKER_ENGINE" docker.io containerd runc || fail 'the packages docker.io, containerd and runc cannot be downloaded'
  # Debian 12 and Ubuntu have the CLI in docker.io.
  [ -x "$DOCKER_ENGINE/usr/bin/docker" ] || unpack "$DOCKER_ENGINE" docker-cli
  use_libraries "$DOCKER_ENGINE"
}

# Docker's engine of Debian unstable as DOCKER_ENGINE, a folder that also has the libraries it needs. Fails where those
# packages cannot be had.
find_newest_docker_engine() {
  local place=$cache/docker-unstable package
  if [ ! -e "$place/complete" ]; then
    say 'unpacking the Docker of Debian unstable'
    mkdir -p "$place"/apt/{lists,archives}/partial
    echo 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] http://deb.debian.org/debian unstable main' >"$place/apt/sources.list"
    local apt=(apt-get -qq -o "Dir::Etc::sourcelist=$place/apt/sources.list" -o Dir::Etc::sourceparts=- -o Dir::State::status=/dev/null
      -o "Dir::State::lists=$place/apt/lists" -o "Dir::Cache=$place/apt" -o APT::Sandbox::User=root)
    (cd "$place/apt" && "${apt[@]}" update && "${apt[@]}" download docker.io containerd runc libc6 libseccomp2 libsystemd0) || return 1
    for package in "$place"/apt/*.deb; do dpkg-deb -x "$package" "$place"; done
    rm -r "$place/apt"
    touch "$place/complete"
  fi
  export DOCKER_ENGINE=$place
}

# Debian's nginx as NGINX. Tests also make an image of it, so it is the program itself.
find_nginx() {
  unpack "$cache/debian/nginx" nginx || fail 'the tests need the package nginx, which cannot be downloaded'
  export NGINX=$cache/debian/nginx/usr/sbin/nginx
}

# A Python with the libraries of Docker, Testcontainers and Kubernetes as DOCKER_PY.
find_python_clients() {
  local place=$cache/python/clients packages=(docker==7.2.0 testcontainers==4.16.0 kubernetes==37.0.3)
  pip_install "$place" "${packages[@]}" || fail "the tests need these of PyPI: ${packages[*]}"
  export DOCKER_PY=$place/bin/python
}

# npm and Node.js on the PATH.
find_npm() {
  conda_variable NPM nodejs=26.10.0 bin/npm
  PATH=${NPM%/*}:$PATH
  # Node.js would trust only its own list of authorities, unlike the other programs that download.
  export npm_config_cache=$cache/npm NODE_EXTRA_CA_CERTS=${NODE_EXTRA_CA_CERTS:-/etc/ssl/certs/ca-certificates.crt}
}

# dockerode and Testcontainers for Node.js in the folder DOCKERODE.
find_node_clients() {
  local packages=(dockerode@5.0.1 testcontainers@12.2.4)
  local place=$cache/node/${packages[0]}+${packages[1]}
  find_npm
  [ -d "$place/node_modules/testcontainers" ] ||
    npm install --silent --no-audit --no-fund --ignore-scripts --prefix "$place" "${packages[@]}" ||
    fail 'the tests need dockerode and testcontainers of npm'
  export DOCKERODE=$place
}

find_kubectl() { conda_variable KUBECTL kubernetes-client=1.34.3 bin/kubectl; }

# The folder of kube-apiserver and kube-controller-manager as KUBE_SERVERS, and etcd as ETCD.
find_kube_apiserver() {
  conda_variable KUBE_SERVERS kubernetes-server=1.34.3 bin
  conda_variable ETCD etcd=3.4.16 bin/etcd
}

# Docker Compose 2 as COMPOSE. Version 5 builds only with buildx.
find_compose() { conda_variable COMPOSE docker-compose=2.40.1 bin/docker-compose; }

find_traefik() { conda_variable TRAEFIK traefik=3.7.1 bin/traefik; }

find_restic() { conda_variable RESTIC restic=0.18.1 bin/restic; }

# The stock restic as RESTIC, and an S3 server as MINIO.
find_backup_peers() {
  find_restic
  conda_variable MINIO minio-server=2025.01.20.14.49.07 bin/minio
}

# The programs of the stand-in images, with all that they need, in the tree SKEP_STAND_INS. `find_stand_ins all` adds
# what only tests/scripts/stacks uses.
# shellcheck disable=SC2120
find_stand_ins() {
  local packages=(tar libc-bin busybox-static redis-server redis-tools nginx mariadb-server-core mariadb-client-core postgresql php-cli php-mysql adminer wordpress)
  [ "${1:-}" != all ] || packages+=(php-pgsql prometheus prometheus-node-exporter rabbitmq-server)
  export SKEP_STAND_INS=$cache/debian/stand-ins
  unpack_beyond "$SKEP_STAND_INS" /dev/null "${packages[@]}" || fail "the tests need these packages, which cannot be downloaded: ${packages[*]}"
  # MariaDB's files are in one of these, by the release of Debian. Its image takes both.
  mkdir -p "$SKEP_STAND_INS"/usr/share/{mysql,mariadb}
}

# What the scenarios of tests/differential/ run.
find_scenario_programs() {
  local packages=(busybox-static libc-bin util-linux systemd openssh-server logrotate sudo gosu tini dumb-init iputils-ping libcap2-bin keyutils nginx-light redis-server)
  find_tools
  find_compose
  export SCENARIO_CLI=$DOCKER SCENARIO_PROGRAMS=$cache/debian/programs SCENARIO_RUNC=$cache/debian/runc/usr/sbin/runc
  debian_program jq usr/bin/jq && unpack "$cache/debian/runc" runc && unpack_beyond "$SCENARIO_PROGRAMS" /dev/null "${packages[@]}" ||
    fail "the tests need these packages, which cannot be downloaded: jq runc ${packages[*]}"
}

# The Docker that supplies the expected answers.
find_scenario_engine() {
  export DOCKER_TOOLS=$cache/debian/beside-docker
  find_newest_docker_engine && unpack "$DOCKER_TOOLS" tini iptables
}

# What tests/tests/e2e/kube_tasks/programs.rs runs: OpenTofu with its provider in the folder OPENTOFU, and a tree with
# Patroni, PostgreSQL and kopf as OPERATORS.
find_kubernetes_programs() {
  export OPENTOFU=$cache/conda/opentofu OPERATORS=$cache/debian/operators
  conda_packages "$OPENTOFU" opentofu=1.11.5 terraform-provider-kubernetes=3.1.0 &&
    unpack_beyond "$OPERATORS" /dev/null bash dash coreutils sed libc-bin python3 python3-psycopg2 postgresql &&
    pip_install "$cache/python/operators" --target "$OPERATORS/usr/local" kopf==1.45.2 patroni==4.1.6
}
