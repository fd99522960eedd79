# Shared by all scripts: what a fresh Debian or Ubuntu machine needs, and how skep is built.
# shellcheck shell=bash

set -euo pipefail
top=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$top"

say() { printf '\n== %s\n' "$*"; }
fail() { printf '%s\n' "$*" >&2; exit 1; }

# Installs Debian packages that are missing. Without root, or without apt, names them.
need_packages() {
  local missing=() package
  for package in "$@"; do
    dpkg-query -W -f '${Status}' "$package" 2>/dev/null | grep -q 'install ok installed' || missing+=("$package")
  done
  [ ${#missing[@]} -eq 0 ] && return 0
  if [ "$(id -u)" -ne 0 ] || ! command -v apt-get >/dev/null; then
    printf 'missing packages: %s (as root: apt-get install %s)\n' "${missing[*]}" "${missing[*]}" >&2
    return 1
  fi
  say "installing ${missing[*]}"
  DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "${missing[@]}" >/dev/null 2>&1 || {
    apt-get update >/dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "${missing[@]}" >/dev/null
  }
}

# `sudo` drops the PATH on which rustup put cargo.
find_cargo() {
  if ! command -v cargo >/dev/null; then
    local home
    home=$(getent passwd "${SUDO_USER:-$(id -un)}" | cut -d: -f6)
    [ -x "$home/.cargo/bin/cargo" ] || fail 'cargo is missing: install Rust 1.92 or later (https://rustup.rs), then run this again'
    export PATH="$home/.cargo/bin:$PATH" RUSTUP_HOME="${RUSTUP_HOME:-$home/.rustup}" CARGO_HOME="${CARGO_HOME:-$home/.cargo}"
  fi
}

# Why a lab cannot run here, in one sentence; nothing when it can.
lab_obstacle() {
  if [ "$(id -u)" -ne 0 ]; then
    echo 'network namespaces, mounts and cgroups need root: run it with sudo'
  elif ! unshare --net --mount true 2>/dev/null; then
    echo 'this machine does not allow new network and mount namespaces: use a real or virtual machine, or a privileged container'
  fi
}

# Builds skep and its shim; with --release, optimised; with --profile dist, for others.
build_skep() {
  find_programs "$@"
  cargo build --locked "$@" -p skep
}

# Sets SKEP and SKEP_SHIM to where build_skep puts them.
find_programs() {
  local target=${CARGO_TARGET_DIR:-$top/target} profile=debug
  case "$*" in
    --release) profile=release ;;
    '--profile dist') profile=dist ;;
  esac
  export SKEP_SHIM="$target/$profile/skep-shim" SKEP="$target/$profile/skep"
}
