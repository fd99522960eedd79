# The compilers for programs that run on other machines: amd64 or arm64, with glibc 2.28 or later. Needs lib.sh.
# shellcheck shell=bash disable=SC2154,SC2034 # lib.sh sets `top` and `cache`, and callers read what find_toolchain sets

# That of RHEL 8 and Debian 10.
oldest_glibc=2.28

# What `uname -m` prints on an architecture.
machine_of() {
  case $1 in
    amd64) echo x86_64 ;;
    arm64) echo aarch64 ;;
    *) fail "skep runs on amd64 and arm64, not on $1" ;;
  esac
}

# Rust's library for `triple`: the installed one, else rustup's, else conda-forge's with its own compiler.
find_rust_target() {
  local place=$cache/toolchains/rust linker
  [ ! -d "$(rustc --print target-libdir --target "$triple")" ] || return 0
  if as_builder timeout 120 rustup target add "$triple" >/dev/null 2>&1 && [ -d "$(rustc --print target-libdir --target "$triple")" ]; then
    return 0
  fi
  conda_packages "$place" "rust=$(rust_version)" "rust-std-$triple=$(rust_version)" || return 1
  linker=CARGO_TARGET_$(uname -m)_UNKNOWN_LINUX_GNU_LINKER
  export PATH=$place/bin:$PATH "${linker^^}=cc"
}

# The C compiler of an architecture, as `tools`, the prefix of its programs. A distribution's own would not do: its
# libgcc needs the glibc of that distribution.
find_c_compiler() {
  local place=$cache/toolchains/gcc-$1 machine platform
  machine=$(machine_of "$1")
  platform=linux-${machine/x86_64/64}
  conda_packages "$place" "gcc_impl_$platform=14.3.0" "sysroot_$platform=$oldest_glibc" || return 1
  # This file would make programs look for libraries in the compiler's folder.
  rm -f "$place"/lib/gcc/*/*/specs
  tools=$place/bin/$machine-conda-linux-gnu-
}

# Prepares `cargo --target "$triple"` for an architecture. No folder of this machine gets into the programs.
find_toolchain() {
  triple=$(machine_of "$1")-unknown-linux-gnu
  find_c_compiler "$1" && find_rust_target || return 1
  local flags=("-Clinker=${tools}gcc") c_flags=() map
  # Of several that match, the last one counts.
  for map in "$top=/skep" "${CARGO_HOME:-$(as_builder printenv HOME)/.cargo}=/cargo" "$target=/target" \
    "$(rustc --print sysroot)/lib/rustlib/src/rust=/rustc/$(rustc -vV | sed -n 's/^commit-hash: //p')"; do
    flags+=("--remap-path-prefix=$map")
    c_flags+=("'-ffile-prefix-map=$map'")
  done
  CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]}")
  export CARGO_ENCODED_RUSTFLAGS CC_SHELL_ESCAPED_FLAGS=1 "CFLAGS_${triple//-/_}=${c_flags[*]}" \
    "CC_${triple//-/_}=${tools}gcc" "AR_${triple//-/_}=${tools}ar"
}

# Prepares `cargo check --target "$triple"` for macOS. zig compiles the C of libraries: it has the system's headers.
find_macos_toolchain() {
  local place=$cache/toolchains/zig
  triple=aarch64-apple-darwin
  conda_packages "$place" zig_impl_linux-64=0.15.2 && find_rust_target || return 1
  # The crate cc names the target in a form that zig does not know.
  export CRATE_CC_NO_DEFAULTS=1 ZIG_GLOBAL_CACHE_DIR=$place/cache ZIG_LOCAL_CACHE_DIR=$place/cache \
    "CC_${triple//-/_}=$place/bin/x86_64-conda-linux-gnu-zig cc -target aarch64-macos" \
    "AR_${triple//-/_}=$place/bin/x86_64-conda-linux-gnu-zig ar"
}
