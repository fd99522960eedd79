# Shared by all scripts: what a fresh Debian or Ubuntu machine needs, and how skep is built.
# shellcheck shell=bash source-path=SCRIPTDIR

set -euo pipefail
# Other users, also those in containers, run what these scripts unpack.
umask 022
top=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
cd "$top"
# For downloaded programs. It outlives the clone, and can be deleted at any time.
if [ "$EUID" -eq 0 ]; then cache=${SKEP_CACHE:-/var/cache/skep-dev}; else cache=${SKEP_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/skep-dev}; fi

say() { printf '\n== %s\n' "$*"; }
fail() { printf '%s\n' "$*" >&2; exit 1; }

is_installed() { dpkg-query -W -f '${Status}' "$1" 2>/dev/null | grep -q 'install ok installed'; }

installed=()
# Installs Debian packages that are missing. Without root, or without apt, names them.
need_packages() {
  local missing=() package
  for package in "$@"; do
    is_installed "$package" || missing+=("$package")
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

. "$top/deploy/machine.sh"
. "$top/deploy/rust.sh"
. "$top/deploy/cache.sh"
