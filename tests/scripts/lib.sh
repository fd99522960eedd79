# Shared by deploy/test and the scripts in this folder.
# shellcheck shell=bash source-path=SCRIPTDIR disable=SC2034,SC2154 # deploy/lib.sh sets `top`, and callers read what is left out
. "$(dirname "${BASH_SOURCE[0]}")/../../deploy/lib.sh"
. "$top/tests/scripts/clients.sh"

# The commits of the earlier releases, the latest last.
releases=(6d35e3e 717b748 189da18 f89ea3b 092914c ae11aa4)

# Adds the programs of an earlier release to SKEP_RELEASE, if they were built here or are kept in SKEP_RELEASES as
# COMMIT/programs.tar.zst.
find_release() {
  local kept="${SKEP_RELEASES:-}/$1" place="$cache/released/$1"
  if [ ! -e "$place/complete" ]; then
    [ -e "$kept/programs.tar.zst" ] || return 1
    debian_program zstd usr/bin/zstd || return 1
    mkdir -p "$place"
    tar -C "$place" -xf "$kept/programs.tar.zst"
    touch "$place/complete"
  fi
  export SKEP_RELEASE=${SKEP_RELEASE:+$SKEP_RELEASE:}$place
}

# Builds the programs of a commit for find_release, with that commit's own script.
build_release() {
  local place="$cache/released/$1" source
  say "building $1"
  mkdir -p "$place"
  # Outside of this workspace, to which cargo would otherwise count it.
  source=$(mktemp -d -p /var/tmp)
  as_builder git -C "$top" archive "$1" | tar -x -C "$source"
  return_files "$source"
  (cd "$source" && as_builder env -u CARGO_TARGET_DIR bash -c '. deploy/lib.sh && build_skep') &&
    install "$source"/target/debug/skep{,-shim} "$place" && touch "$place/complete"
  rm -r "$source"
  find_release "$1" || fail "$1 does not build"
}

# COMMIT...: the programs of these releases. Building one takes ten minutes, so only CI=true does that.
find_releases() {
  local release
  unset SKEP_RELEASE
  for release in "$@"; do
    find_release "$release" && continue
    if [ "${CI:-}" = true ]; then
      build_release "$release"
    else
      left_out "upgrades from $release" "run tests/scripts/upgrade-from $release once, which builds that release"
    fi
  done
}

# WHAT ADVICE: records a program that cannot be had. With CI=true that fails the run.
left_out() {
  [ "${CI:-}" != true ] || fail "$1 is missing, and with CI=true every check must run: $2"
  omissions+=("$1: $2")
}
omissions=()
