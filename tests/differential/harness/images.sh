# The images of the scenarios. Part of `host`.
# shellcheck shell=bash disable=SC2154 # `host` sets `home` and `work`

# Busybox, with the files of box/.
import_box() {
  local applets
  cp -r --no-preserve=mode "$home/box" box
  mkdir -p box/{home/web,root,tmp}
  chmod 755 box/bin/*
  chmod 750 box/home/web
  chmod 1777 box/tmp
  cp "$BUSYBOX" box/bin/busybox
  applets=$("$BUSYBOX" --list | grep -vx busybox)
  # shellcheck disable=SC2016,SC2086 # the other shell has the variable; a word for each
  "$BUSYBOX" sh -c 'for applet; do ln -s busybox "box/bin/$applet"; done' sh $applets
  tar -C box --sort=name -c . | docker import --change 'CMD ["sh"]' --change 'LABEL part=box' - box
}

# The service of random days on top of that, on every node.
import_stand_in() {
  local socket
  install "$home/harness/days/stand-in" box/bin
  tar -C box -c . | docker import --change 'LABEL keep=1' - stand-in
  for socket in "$work"/lab/w*/docker.sock; do
    [ ! -e "$socket" ] || docker save stand-in | docker -H "unix://$socket" load
  done
}

# Debian's programs (find_scenario_programs) on top of box, with the files of debian/ in place of an installation.
import_debian() {
  cp -r --no-preserve=mode "$home/debian" debian
  mkdir -p debian/{run/sshd,var/log}
  mkdir box/usr
  mv box/bin box/usr
  mount --mkdir -t overlay overlay -o "lowerdir=debian:$SCENARIO_PROGRAMS:box" merged
  tar -C merged -c --exclude={'*perl*',gconv} . | docker import - debian
}
