# The progress and the summary of deploy/test.
# shellcheck shell=bash disable=SC2154 # lib.sh sets `cache`, `target`, `installed` and `omissions`

table=() failures=() stage='' postponed=

minutes() { printf '%3d:%02d' $(($1 / 60)) $(($1 % 60)); }

# STAGE ARGUMENT...: a failed build or download ends the run, but a failed check does not.
run() {
  stage=$1 stage_began=$SECONDS earlier_failures=${#failures[@]}
  say "$stage${step:+ (step $step)}"
  "stage_$stage" "${@:2}"
  record
}

record() {
  local result=
  [ ${#failures[@]} -eq "$earlier_failures" ] || result='  failed'
  table+=("$(printf '%-11s%s%s' "$stage" "$(minutes $((SECONDS - stage_began)))" "$result")")
  stage=
}

# NAME COMMAND...: the summary names the check if the command fails.
check() { "${@:2}" || failures+=("$1"); }

# NAME READER COMMAND...: like `check`, for a command with many tests. READER prints the names of those that failed.
check_tests() {
  local named=()
  ! "${@:3}" || return 0
  mapfile -t named < <("$2")
  failures+=("${named[@]:-$1}")
}

# Copies nextest's output, but only one line of a passed test every ten seconds. Such a line has the count.
thin_out() {
  local line shown=$SECONDS
  while IFS= read -r line; do
    if [[ $line =~ ^\ +PASS\ \[ ]]; then
      [ $((SECONDS - shown)) -ge 10 ] || continue
      shown=$SECONDS
    fi
    printf '%s\n' "$line"
  done
}

# FILE: the failed tests of a JUnit report.
failed_in_junit() {
  [ ! -e "$1" ] ||
    awk -F '"' '/^ *<testcase / { name = $4 " " $2 } /^ *<(failure|error)[ >\/]/ && name { print name; name = "" }' "$1"
}

# STATUS: the last lines of a run, and its exit code.
summarize() {
  if [ -n "$stage" ]; then
    failures+=("the stage $stage was interrupted or could not continue, and later ones have not run")
    record
  fi
  say 'summary'
  printf '%s\n' "${table[@]}" "$(printf '%-11s%s' total "$(minutes $SECONDS)")"
  [ ${#installed[@]} -eq 0 ] || echo "Installed packages: ${installed[*]}."
  [ ! -d "$cache" ] || echo "Downloaded programs are in $cache, which can be deleted."
  [ ! -d "$target/failed-labs" ] || echo "The logs of failed labs are in $target/failed-labs."
  [ ${#failures[@]} -eq 0 ] || printf 'Failed: %s\n' "${failures[@]}"
  [ ${#failures[@]} -gt 0 ] || [ "$1" -ne 0 ] || echo 'Everything that ran has passed.'
  [ ${#omissions[@]} -eq 0 ] || printf 'Left out: %s.\n' "${omissions[@]}" | awk '!seen[$0]++'
  [ -z "$postponed" ] || echo "Left to \`deploy/test all\`: $postponed."
  [ ${#failures[@]} -eq 0 ] && [ "$1" -eq 0 ]
}
