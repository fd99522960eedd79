# What scenarios can call.
# shellcheck shell=bash

# COMMAND...: repeats it until it succeeds.
soon() {
  local end=$((SECONDS + 90))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || { echo "never succeeded: $*"; return 1; }
    sleep 0.2
  done
}

# PATTERN COMMAND...: whether its output has a matching line.
prints() { grep -qE -e "$1" <<<"$("${@:2}" 2>&1)"; }

# CONTAINER PATTERN: waits for a line of its log.
logged() { soon prints "$2" docker logs "$1"; }

# NAME ARGUMENT...: starts a container in the background.
start() { docker run -d --name "$@" >/dev/null; }

# CONTAINER: asks it to stop, and prints its exit code.
stop() { docker stop -t 60 "$1" >/dev/null && docker wait "$1"; }

# Hides which address a container has on the default bridge, where the one before it may still have the first.
any_address() { sed -E 's/\b(172|192)\.[0-9]+\.[0-9]+\.[2-9]\b/<address>/'; }

# FILE FILE: the lines that have gone and come.
changes() { diff --unchanged-line-format= --old-line-format='-%L' --new-line-format='+%L' "$@" || true; }

# FLAG...: what flags of `run` change for the first process, compared with the file `default`, and what else an exec
# session finds. The first call makes that file.
observe() {
  start observed "$@" box sh -c 'probe; echo end >&2; exec sleep 1000' || return
  logged observed ^end
  docker logs observed 2>&1 | tr -d '\r' | grep -vx end >first
  [ -e default ] || tee default <first
  changes default first
  docker exec observed probe | changes first - | sed 's/^/exec: /'
  docker rm -fv observed >/dev/null
}

# ARGUMENT...: the exit code of a `run`, and the state that it leaves.
refused() {
  docker run --name refused "$@" 2>/dev/null
  echo "client $?, container $(docker inspect -f '{{.State.Status}} {{.State.ExitCode}}' refused 2>/dev/null)"
  docker rm -fv refused >/dev/null 2>&1
}

# Starts the project of the current folder: with Compose on Docker, and as a stack on skep.
deploy() {
  if [[ $DOCKER_HOST == */lab/* ]]; then
    docker node ls || docker swarm init --advertise-addr eth0
    "$SKEP" apply
  else
    docker compose up -d --wait
  fi >"$HOME/deploy.log" 2>&1 || cat "$HOME/deploy.log"
}
