#!/bin/sh
# Installs this folder on its host and starts the member: sudo sh install.sh
# Run again, it replaces only the certificates, which the member reads without a restart.
# `pykvctl hosts` gives a mode, which starts nothing: only `check`; `record` the folder's state;
# `keep` or `replace` the settings.
set -eu
umask 022
mode=${1:-start}
set --
cd "$(dirname "$0")"
fail() { echo "install.sh: $*" >&2; exit 1; }
# Only `pykvctl hosts` can tell this host where the cluster's folder is.
dir_flag=${dir_flag-" --dir FOLDER"}

[ "$(id -u)" = 0 ] || fail "run it as root"
[ "$mode" != start ] || [ -x /opt/pykvd/bin/pykvd ] || fail "install pykvd first: pykvctl hosts install$dir_flag"
# Two runs would share temporary files. `pykvctl hosts` holds this lock already.
[ "$mode" != start ] || { exec 9>>/run/pykvd-steps.lock && flock 9; }

# A certificate is recognised by its last full lines, which are its signature.
shares_ca() { grep -B 2 -e -----END ca.crt | grep -Ex '.{64}' | grep -qsFf - /etc/pykvd/ca.crt; }
keys() { sed 's/#.*//' "$1" | grep -aoE '[[:alnum:]+/]+'; }
shares_key() { keys backup.key | grep -qsFf - /etc/pykvd/backup.key; }
shares_history() { sed 1d history | grep -qsxFf - /etc/pykvd/history; }
if shares_history || { shares_ca && shares_key; }; then
  advice="Use the folder that was applied last, or update this one with pykvctl hosts recover$dir_flag."
else
  advice="This host may belong to another cluster. If that cluster's folder is lost, rebuild it with
pykvctl hosts recover HOST --dir NEW. Only if other hosts already run this folder's cluster, and
this host is to join them without its data: run systemctl disable --now pykvd, and move away both
/etc/pykvd and the data (ETCD_DATA_DIR and ETCD_WAL_DIR in /etc/pykvd/pykvd.conf)."
fi
if [ -e /etc/pykvd/ca.crt ] && ! shares_ca; then
  fail "/etc/pykvd/ca.crt has no CA of this folder, so nothing was changed. Remove that file only
if this host has missed a step of a rotation.
$advice"
fi
if [ -s /etc/pykvd/history ] && ! grep -qsF "$(tail -n 1 /etc/pykvd/history)" history; then
  fail "this host has changes that the folder has missed, so nothing was changed.
$advice"
fi
[ "$mode" != check ] || exit 0

# By renaming, so that a running member never reads half a file.
put() { install -D -g "$3" -m "$4" "$1" "$2/.$1" && mv "$2/.$1" "$2/$1"; }
put history /etc/pykvd root 600
[ "$mode" != record ] || exit 0

# The same ID on all hosts, if it is free, so that they can share a backup directory.
if ! getent passwd pykvd >/dev/null; then
  getent passwd 2379 >/dev/null || set -- --uid 2379 --key SYS_UID_MAX=2379
  useradd --system --user-group --home-dir /var/lib/pykvd --shell /usr/sbin/nologin "$@" pykvd
fi

put_settings() {
  if cmp -s "$1" "$2/$1"; then return; fi
  if [ -e "$2/$1" ]; then
    if [ "$mode" != replace ]; then
      echo "Kept $2/$1, which differs from the one in this folder: see pykvctl hosts apply --dry-run$dir_flag"
      kept=1
      return
    fi
    install -D --backup=numbered -m 600 "$2/$1" "/etc/pykvd/replaced/$1"
  fi
  put "$@"
}
needs_restart() { [ "$(systemctl show --property SubState --value pykvd)" = dead ] || touch /run/pykvd-needs-restart; }

# Connections of a CA that is dropped last until a restart.
if [ -e /etc/pykvd/ca.crt ] && grep -qvxFf ca.crt /etc/pykvd/ca.crt; then needs_restart; fi
put ca.crt /etc/pykvd root 644
put tls.key /etc/pykvd pykvd 640
put tls.crt /etc/pykvd root 644
if [ "$mode" = replace ] && [ -e /etc/pykvd/backup.key ] &&
  keys backup.key | { keys /etc/pykvd/backup.key | grep -qvxFf /dev/fd/3; } 3<&0; then
  echo "Warning: a backup key is dropped. Backups made with it need its copy in /etc/pykvd/replaced." >&2
fi
kept=
put_settings backup.key /etc/pykvd pykvd 640
put_settings pykvd.service /etc/systemd/system root 644
put_settings pykvd.conf /etc/pykvd root 600
# These copies tell an edit on this host from a change of the folder.
[ -n "$kept" ] || for file in backup.key pykvd.service pykvd.conf; do put $file /etc/pykvd/installed root 600; done

setting() { sed -n "s/[[:space:]]*\$//; s/^[[:space:]]*ETCD_$1[[:space:]]*=[[:space:]]*//p" /etc/pykvd/pykvd.conf | tail -n 1 | tr -d "\"'\r"; }
drop_ins=/etc/systemd/system/pykvd.service.d
backups=$(setting BACKUP_TO | sed -n 's|^file://||; /^\//p')

# The unit names neither the share nor its mount: a member must start without them.
printf '# Written by install.sh.\n[Service]\n' | tee removed.conf >backups.conf
if [ -n "$backups" ]; then
  echo ProtectSystem=full >>backups.conf
  case $backups in /usr/* | /etc/*) echo "ReadWritePaths=-$backups" >>backups.conf ;; esac
  share=$backups
  until [ "$share" = / ] || findmnt --fstab --mountpoint "$share" >/dev/null 2>&1; do share=$(dirname "$share"); done
  # shellcheck disable=SC2016 # the inner shell expands $0
  if ! timeout 10 mountpoint -q "$share"; then
    echo "Warning: no backups are made here until $share is mounted." >&2
  elif ! timeout 10 sh -c '[ -d "$0" ] || install -d -o pykvd -g pykvd -m 2770 "$0"
      runuser -u pykvd -- test -w "$0"' "$backups"; then
    echo "Warning: no backups are made here until the user pykvd can write to $backups." >&2
  fi
  cmp -s backups.conf $drop_ins/backups.conf || needs_restart
fi
put backups.conf $drop_ins root 644

# With this file a member that was removed while it was down stays out. Any other deletes it.
[ -n "$(setting REMOVE_DEAD_AFTER)$(setting LEAVE_ON_STOP)" ] ||
  echo "ExecStartPre=-/bin/sh -c 'touch \"\$\$ETCD_DATA_DIR/member/left\" 2>/dev/null'" >>removed.conf
put removed.conf $drop_ins root 644

systemctl daemon-reload
[ "$(setting CLIENT_CERT_AUTH)" = true ] ||
  echo "Warning: by /etc/pykvd/pykvd.conf this member lets clients in without a certificate." >&2
[ "$mode" = start ] || exit 0
# Without waiting: a new member is ready only when the others have started.
systemctl enable --now --no-block pykvd
echo "Installed. The member's log: journalctl -u pykvd"
