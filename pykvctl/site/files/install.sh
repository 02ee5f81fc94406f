#!/bin/sh
# Installs this folder on its host and starts the member: sudo sh install.sh
# Run again, it replaces only the certificates, which the member reads without a restart.
set -eu
cd "$(dirname "$0")"
fail() { echo "install.sh: $*" >&2; exit 1; }

[ "$(id -u)" = 0 ] || fail "run it as root"
[ -x /opt/pykvd/bin/pykvd ] || fail "install pykvd first; in a checkout of it:
  sudo python3 -m venv /opt/pykvd && sudo /opt/pykvd/bin/pip install '.[backup]'"

# A certificate is recognised by its last full lines, which are its signature.
if [ -e /etc/pykvd/ca.crt ]; then
  grep -B 2 -e -----END ca.crt | grep -Ex '.{64}' | grep -qFf - /etc/pykvd/ca.crt ||
    fail "/etc/pykvd/ca.crt has no CA of this folder: it is another cluster's, or a step of a
rotation was left out. Nothing was changed; to install all the same, remove that file."
fi

# The same ID on all hosts, if it is free, so that they can share a backup directory.
if ! getent passwd pykvd >/dev/null; then
  getent passwd 2379 >/dev/null || set -- --uid 2379 --key SYS_UID_MAX=2379
  useradd --system --user-group --home-dir /var/lib/pykvd --shell /usr/sbin/nologin "$@" pykvd
fi

# By renaming, so that a running member never reads half a file.
put() { install -D -g "$3" -m "$4" "$1" "$2/.$1" && mv "$2/.$1" "$2/$1"; }
put_once() {
  if [ ! -e "$2/$1" ]; then put "$@"
  elif ! cmp -s "$1" "$2/$1"; then echo "Kept $2/$1, which differs from the one in this folder."
  fi
}
put ca.crt /etc/pykvd root 644
put tls.key /etc/pykvd pykvd 640
put tls.crt /etc/pykvd root 644
put_once backup.key /etc/pykvd pykvd 640
put_once pykvd.conf /etc/pykvd root 600
put_once pykvd.service /etc/systemd/system root 644

backups=$(sed -n 's|^ETCD_BACKUP_TO=/|/|p' /etc/pykvd/pykvd.conf | tail -n 1)
if [ -n "$backups" ]; then
  [ -d "$backups" ] || install -d -o pykvd -g pykvd -m 2770 "$backups"
  runuser -u pykvd -- test -w "$backups" || fail "the user pykvd cannot write to $backups"
  printf '[Unit]\nRequiresMountsFor=%s\n[Service]\nReadWritePaths=%s\n' "$backups" "$backups" >backups.conf
  put backups.conf /etc/systemd/system/pykvd.service.d root 644
fi

systemctl daemon-reload
# Without waiting: a new member is ready only when the others have started.
systemctl enable --now --no-block pykvd
grep -qx ETCD_CLIENT_CERT_AUTH=true /etc/pykvd/pykvd.conf ||
  echo "Warning: by /etc/pykvd/pykvd.conf this member lets clients in without a certificate." >&2
echo "Installed. The member's log: journalctl -u pykvd"
