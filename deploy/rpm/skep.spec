# deploy/package defines `skep_version` and `tree`, which has the files.
Name: skep
Version: %{skep_version}
Release: 1
Summary: One cluster behind one Docker-compatible socket
License: Apache-2.0
Requires(post): /usr/sbin/groupadd
Recommends: ca-certificates, git-core, nftables, openssh-clients
Suggests: xfsprogs

%description
skep runs containers on one host or on many. The docker command line, Compose
and the Docker SDKs drive it unchanged; no other container engine is needed.

%install
cp -a %{tree}/usr %{buildroot}/

%files
/usr/bin/*
/usr/lib/systemd/system/skep.service
/usr/share/bash-completion/completions/skep
/usr/share/fish/vendor_completions.d/skep.fish
/usr/share/zsh/vendor-completions/_skep
/usr/share/man/man1/*
%doc /usr/share/doc/skep

# The argument is the number of versions that are installed afterwards.
%post
getent group skep >/dev/null || groupadd --system skep
[ "$1" -gt 1 ] || systemctl enable --quiet skep || true
[ -d /run/systemd/system ] || exit 0
systemctl daemon-reload
if [ "$1" -gt 1 ]; then
  systemctl try-restart skep || true
else
  systemctl start skep || echo 'skep does not start: systemctl status skep says why' >&2
fi

%preun
[ "$1" -eq 0 ] || exit 0
systemctl disable --quiet skep || true
[ ! -d /run/systemd/system ] || systemctl stop skep || true
skep daemon --remove || true

%postun
[ ! -d /run/systemd/system ] || systemctl daemon-reload || true
