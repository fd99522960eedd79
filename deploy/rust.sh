# Finds Rust and builds skep. Under sudo the compiler runs as the user, whose checkout and home get no files of root.
# Part of lib.sh.
# shellcheck shell=bash disable=SC2154,SC2034 # lib.sh sets `top` and `cache`, and callers read `program`

home_of() { getent passwd "$1" | cut -d: -f6; }

target=${CARGO_TARGET_DIR:-$top/target}
# The scripts look for the programs there, whatever cargo's configuration says.
export CARGO_TARGET_DIR=$target
# The user of sudo, unless the checkout is root's own. Empty if whoever runs this compiles.
builder=
if [ "$EUID" -eq 0 ] && [ "${SUDO_USER:-root}" != root ] && [ ! -O "$top" ]; then
  builder=$SUDO_USER
  # `sudo -E` keeps the user's.
  HOME=$(home_of root)
fi

# COMMAND...
as_builder() {
  if [ -z "$builder" ]; then
    command "$@"
  else
    setpriv --reuid "$builder" --regid "$(id -g "$builder")" --init-groups \
      env HOME="$(home_of "$builder")" USER="$builder" LOGNAME="$builder" "$@"
  fi
}

cargo() { as_builder cargo "$@"; }
rustc() { as_builder rustc "$@"; }

# FOLDER...: gives root's files in these folders to the builder.
return_files() {
  local folder
  [ -n "$builder" ] || return 0
  for folder in "$@"; do
    # The files of a running clippy come and go, and none is root's.
    [ ! -d "$folder" ] || find -H "$folder" -xdev \( -path "$cache" -o -path "$target/clippy" \) -prune -o \
      -user root -exec chown -h "$builder:" {} +
  done
}

rust_version() { sed -n 's/^rust-version = "\(.*\)"/\1/p' "$top/Cargo.toml"; }

# VERSION: whether the cargo on the PATH is that one or a later one.
has_cargo() {
  local found
  found=$(cargo --version 2>/dev/null | cut -d ' ' -f 2) && [ "$(printf '%s\n' "$1" "$found" | sort -V | head -n 1)" = "$1" ]
}

# `sudo` drops the PATH on which rustup put cargo, and the one that remains may have the distribution's older cargo.
find_cargo() {
  local home wanted
  wanted=$(rust_version)
  home=$(home_of "${builder:-$EUID}")
  # Earlier releases compiled as root.
  return_files "$target" "$home"/.{cargo,rustup}
  ! has_cargo "$wanted" || return 0
  if [ ! -x "$home/.cargo/bin/cargo" ] && [ -z "$builder" ] && [ -n "${SUDO_USER:-}" ]; then
    # Root's own checkout, and the user's Rust. What cargo downloads stays in root's home.
    home=$(home_of "$SUDO_USER")
    export RUSTUP_HOME=${RUSTUP_HOME:-$home/.rustup}
  fi
  PATH=$home/.cargo/bin:$PATH
  has_cargo "$wanted" ||
    fail "skep needs Rust $wanted or later, and ${builder:-$(id -un)} has $(cargo --version 2>/dev/null || echo 'no working cargo on the PATH or in ~/.cargo'): run \`rustup update stable && rustup default stable\` or install rustup (https://rustup.rs), then run this again"
}

# COMMAND ARGUMENT...: cargo's `run`, `test` or `bench`, for a program that needs root. The builder compiles it, and
# `program` becomes the command that starts it.
build_program() {
  local runner='["sh", "-c", "printf \"%s\\0\" env -C \"$PWD\" \"$@\"", "-"]'
  mapfile -d '' program < <(cargo "$1" --locked --config "target.'cfg(all())'.runner = $runner" "${@:2}")
  wait $! || exit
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
  local profile=debug
  case "$*" in
    --release) profile=release ;;
    '--profile dist') profile=dist ;;
  esac
  export SKEP_SHIM="$target/$profile/skep-shim" SKEP="$target/$profile/skep"
}
