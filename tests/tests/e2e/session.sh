# shellcheck shell=bash
# What the scripts of advice.rs, application.rs, previews.rs and team.rs begin with. They end with `exit $status`.
exec >&2
# Each command runs, also after another has failed.
trap 'echo "FAILED in line $LINENO: $(sed -n "${LINENO}p" "$script")"; status=1' ERR
# shellcheck disable=SC2034 # the scripts read it
script=$(realpath "$0") status=0
skep() { "$SKEP" "$@"; }
# TEXT COMMAND...: the command succeeds, and prints the text.
says() { "${@:2}" >../said 2>&1 && grep -qe "$1" ../said || { cat ../said; false; }; }
# TEXT COMMAND...: the command fails, and prints the text.
refused() { ! "${@:2}" >../said 2>&1 && grep -qe "$1" ../said || { cat ../said; false; }; }
# TEXT COMMAND...: the command succeeds, and does not print the text.
lacks() { "${@:2}" >../said 2>&1 && ! grep -qe "$1" ../said || { cat ../said; false; }; }
# COMMAND...: it succeeds within 90 attempts. Otherwise the script ends, because all later waits would last as long.
soon() {
  for _ in {1..89}; do "$@" >/dev/null 2>&1 && return; sleep 1; done
  "$@" || { echo "FAILED in line ${BASH_LINENO[0]}: $*"; exit 1; }
}
