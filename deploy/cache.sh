# Puts other people's programs into the cache folder, without installing anything on the machine. Part of lib.sh.
# shellcheck shell=bash disable=SC2154 # lib.sh sets `top` and `cache`

PATH=$cache/bin:$PATH
# The nodes of labs in tests see this folder.
export SKEP_CACHE=$cache

# apt-get with package lists of its own, which it fetches once a run. It needs no root.
cached_apt() {
  local apt=(apt-get -qq -y -o "Dir::State::lists=$cache/apt/lists" -o "Dir::Cache=$cache/apt" -o Debug::NoLocking=1
    -o APT::Install-Recommends=0 -o "APT::Sandbox::User=$(id -un)")
  if [ -z "${has_package_lists:-}" ]; then
    mkdir -p "$cache"/apt/{lists,archives}/partial
    "${apt[@]}" update >/dev/null || return 1
    has_package_lists=1
  fi
  "${apt[@]}" "$@"
}

# FOLDER ARCHIVE...: extracts packages into a tree with a merged /usr, which they expect and do not bring.
extract() {
  local place=$1 link archive
  shift
  for link in bin sbin lib lib64; do
    mkdir -p "$place/usr/$link"
    ln -sfn "usr/$link" "$place/$link"
  done
  for archive in "$@"; do
    dpkg-deb --fsys-tarfile "$archive" | tar -x -C "$place" --keep-directory-symlink \
      --exclude=./usr/share/doc --exclude=./usr/share/man --exclude=./usr/share/locale || return 1
  done
}

# FOLDER STATUS PACKAGE...: unpacks packages of the distribution, once, with what they need beyond the packages that the
# file STATUS lists as installed.
unpack_beyond() {
  local place=$1 status=$2 archives package
  shift 2
  for package in "$@"; do
    grep -qsxF "$package" "$place/unpacked" && continue
    echo "downloading $*" >&2
    archives=$place/archives
    mkdir -p "$archives/partial"
    cached_apt --download-only --reinstall -o "Dir::State::status=$status" -o "Dir::Cache::archives=$archives" \
      install "$@" >/dev/null 2>&1 && extract "$place" "$archives"/*.deb || return 1
    rm -r "$archives"
    printf '%s\n' "$@" >>"$place/unpacked"
  done
}

# FOLDER PACKAGE...: unpacks packages with the libraries that this machine lacks.
unpack() { unpack_beyond "$1" /var/lib/dpkg/status "${@:2}"; }

# FOLDER PATH: writes a script that runs an unpacked program with its libraries and fonts, and prints its path.
launcher() {
  local place=$1 script=$1/run/${2##*/} libraries=$1/usr/lib/$HOSTTYPE-linux-gnu
  [ -x "$place/$2" ] || return 1
  mkdir -p "$place/run"
  {
    echo '#!/bin/sh'
    [ ! -e "$place/etc/fonts/fonts.conf" ] || printf 'export FONTCONFIG_PATH=%q XDG_DATA_HOME=%q\n' "$place/etc/fonts" "$place/usr/share"
    printf 'LD_LIBRARY_PATH=%q exec %q "$@"\n' "$libraries:$libraries/pulseaudio" "$place/$2"
  } >"$script.$$"
  chmod +x "$script.$$"
  mv "$script.$$" "$script"
  echo "$script"
}

# FOLDER: lets all programs of this script find the libraries that were unpacked there.
use_libraries() { export LD_LIBRARY_PATH=${LD_LIBRARY_PATH:+$LD_LIBRARY_PATH:}$1/usr/lib/$HOSTTYPE-linux-gnu; }

# PACKAGE PATH: puts a program of the distribution on the PATH, ahead of others of its name. It is the installed one, else
# an unpacked one.
debian_program() {
  local place=$cache/debian/$1 program
  if is_installed "$1"; then
    program=/$2
  else
    unpack "$place" "$1" && program=$(launcher "$place" "$2") || return 1
  fi
  [ -x "$program" ] || return 1
  mkdir -p "$cache/bin"
  [ "$(readlink "$cache/bin/${2##*/}")" = "$program" ] || ln -sf "$program" "$cache/bin/"
}

# VARIABLE PACKAGE PATH: names a program of the distribution in a variable.
debian_variable() {
  local place=$cache/debian/$2 script
  unpack "$place" "$2" && script=$(launcher "$place" "$3") || return 1
  export "$1=$script"
}

# FOLDER PACKAGE...: installs packages of conda-forge there, once. The client is conda's library for Python.
conda_packages() {
  local place=$1 client=$cache/python/conda
  shift
  [ "$(cat "$place/packages" 2>/dev/null)" != "$*" ] || return 0
  echo "downloading $*" >&2
  rm -rf "$place"
  pip_install "$client" py-rattler==0.30.2 && "$client/bin/python" "$top/deploy/conda.py" "$cache/conda/cache" "$place" "$@" &&
    printf '%s\n' "$*" >"$place/packages"
}

# VARIABLE PACKAGE=VERSION PATH: names a program of conda-forge in a variable, or ends the script.
conda_variable() {
  local place=$cache/conda/${2/=/-}
  conda_packages "$place" "$2" || fail "$2 cannot be downloaded from conda-forge: check the network, then run this again"
  export "$1=$place/$3"
}

# FOLDER ARGUMENT...: runs `pip install` for a virtual environment, which it makes with the distribution's pip.
pip_install() {
  local place=$1 pip=$cache/debian/pip
  shift
  ! grep -qsxF -- "$*" "$place/installed" || return 0
  echo "downloading $*" >&2
  need_packages python3 >&2 && unpack "$pip" python3-pip-whl || return 1
  [ -x "$place/bin/python" ] || /usr/bin/python3 -m venv --without-pip "$place" || return 1
  "$place/bin/python" "$(echo "$pip"/usr/share/python-wheels/pip-*.whl)/pip" install --quiet --no-cache-dir --no-warn-conflicts "$@" &&
    printf '%s\n' "$*" >>"$place/installed"
}
