# Shared by deploy/test and the scripts in this folder.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$(dirname "${BASH_SOURCE[0]}")/../../deploy/lib.sh"
. "$top/tests/scripts/clients.sh"

# Builds the programs and all tests in one run, so that libraries are compiled once, with the features that tests need.
build_tests() {
  find_programs
  cargo build --locked --workspace --all-targets
}

# Adds an earlier release to SKEP_RELEASE, where it has been kept: a folder named by its commit with programs.tar.zst, and
# cluster.tar.zst if a cluster was stored with it.
find_release() {
  local kept="${SKEP_RELEASES:-$top/../shared/released}/$1" place="${CARGO_TARGET_DIR:-$top/target}/released/$1"
  if [ ! -e "$place/complete" ]; then
    [ -e "$kept/programs.tar.zst" ] || return 1
    need_packages zstd || return 1
    mkdir -p "$place"
    tar -C "$place" -xf "$kept/programs.tar.zst"
    [ ! -e "$kept/cluster.tar.zst" ] || cp "$kept/cluster.tar.zst" "$place/"
    touch "$place/complete"
  fi
  export SKEP_RELEASE=${SKEP_RELEASE:+$SKEP_RELEASE:}$place
}
