# Shared by deploy/test and the scripts in this folder.
# shellcheck shell=bash source-path=SCRIPTDIR
. "$(dirname "${BASH_SOURCE[0]}")/../../deploy/lib.sh"
. "$top/tests/scripts/clients.sh"

# Builds the programs and all tests in one run, so that libraries are compiled once, with the features that tests need.
build_tests() {
  find_programs
  cargo build --locked --workspace --all-targets
}

# The commits of the earlier releases, the latest last.
releases=(6d35e3e 717b748)

# Adds the programs of an earlier release to SKEP_RELEASE, if they were built here or are kept in SKEP_RELEASES as
# COMMIT/programs.tar.zst.
find_release() {
  local kept="${SKEP_RELEASES:-$top/../shared/released}/$1" place="${CARGO_TARGET_DIR:-$top/target}/released/$1"
  if [ ! -e "$place/complete" ]; then
    [ -e "$kept/programs.tar.zst" ] || return 1
    need_packages zstd || return 1
    mkdir -p "$place"
    tar -C "$place" -xf "$kept/programs.tar.zst"
    touch "$place/complete"
  fi
  export SKEP_RELEASE=${SKEP_RELEASE:+$SKEP_RELEASE:}$place
}

# Builds the programs of a commit for find_release, with that commit's own script.
build_release() {
  local place="${CARGO_TARGET_DIR:-$top/target}/released/$1" source
  say "building $1"
  mkdir -p "$place"
  # Outside of this workspace, to which cargo would otherwise count it.
  source=$(mktemp -d -p /var/tmp)
  git -C "$top" archive "$1" | tar -x -C "$source"
  # shellcheck disable=SC2016 # the other shell has those variables
  (cd "$source" && env -u CARGO_TARGET_DIR bash -c '. deploy/lib.sh && build_skep && install "$SKEP" "$SKEP_SHIM" "$0"' "$place") &&
    touch "$place/complete"
  rm -r "$source"
  find_release "$1" || fail "$1 does not build"
}

# The programs of all earlier releases. Building them takes ten minutes each, so only CI=true does that.
find_releases() {
  local release
  unset SKEP_RELEASE
  for release in "${releases[@]}"; do
    find_release "$release" && continue
    if [ "${CI:-}" = true ]; then
      build_release "$release"
    else
      printf 'left out: upgrades from %s, until tests/scripts/upgrade-from has built it\n' "$release"
    fi
  done
}

# A linter or a server that cannot be had is left out, but fails the run with CI=true.
left_out() {
  [ "${CI:-}" != true ] || fail "$1 is missing, and with CI=true every check must run"
  printf 'left out: %s\n' "$1"
}
