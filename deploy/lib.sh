# Shared by all scripts: what a fresh Debian or Ubuntu machine needs, and how skep is built.
# shellcheck shell=bash

set -euo pipefail
top=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$top"
# For downloaded programs. It outlives the clone, and can be deleted at any time.
if [ "$EUID" -eq 0 ]; then cache=${SKEP_CACHE:-/var/cache/skep-dev}; else cache=${SKEP_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/skep-dev}; fi

say() { printf '\n== %s\n' "$*"; }
fail() { printf '%s\n' "$*" >&2; exit 1; }

installed=()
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
  installed+=("${missing[@]}")
  DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "${missing[@]}" >/dev/null 2>&1 || {
    apt-get update >/dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends "${missing[@]}" >/dev/null
  }
}

# FOLDER PACKAGE...: installs packages of conda-forge there, once. Fails without micromamba.
conda_packages() {
  local place=$1
  shift
  [ "$(cat "$place/packages" 2>/dev/null)" != "$*" ] || return 0
  rm -rf "$place"
  # With a home of its own, because it records each environment there.
  HOME=$cache/micromamba MAMBA_ROOT_PREFIX=$cache/micromamba micromamba create -y -q -p "$place" -c conda-forge "$@" >/dev/null 2>&1 &&
    printf '%s\n' "$*" >"$place/packages"
}

# VERSION: whether the cargo on the PATH is that one or a later one.
has_cargo() {
  local found
  found=$(cargo --version 2>/dev/null | cut -d ' ' -f 2) && [ "$(printf '%s\n' "$1" "$found" | sort -V | head -n 1)" = "$1" ]
}

# `sudo` drops the PATH on which rustup put cargo, and the one that remains may have the distribution's older cargo.
find_cargo() {
  local home wanted
  wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' "$top/Cargo.toml")
  ! has_cargo "$wanted" || return 0
  home=$(getent passwd "${SUDO_USER:-$(id -un)}" | cut -d: -f6)
  if [ -x "$home/.cargo/bin/cargo" ]; then
    export PATH="$home/.cargo/bin:$PATH" RUSTUP_HOME="${RUSTUP_HOME:-$home/.rustup}" CARGO_HOME="${CARGO_HOME:-$home/.cargo}"
  fi
  has_cargo "$wanted" ||
    fail "skep needs Rust $wanted or later, and found $(cargo --version 2>/dev/null || echo 'no cargo'): run \`rustup update\` or install rustup (https://rustup.rs), then run this again"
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
  if [ $# -eq 0 ]; then
    # With the libraries' features that tests use, so that they are compiled once for both.
    cargo build --locked -p skep -p skep-features
  else
    cargo build --locked "$@" -p skep
  fi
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
