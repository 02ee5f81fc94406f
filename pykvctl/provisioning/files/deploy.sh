#!/bin/sh
# Copies each host's folder there and runs its install.sh: sh deploy.sh [HOST...]
# That starts new hosts and replaces certificates; `pykvctl hosts apply` also changes settings.
set -eu
folder=$(dirname "$0")
cd "$folder/hosts"
fail() { echo "deploy.sh: $*" >&2; exit 1; }
[ $# -gt 0 ] || set -- *
[ ! -e ../restoring ] || fail "a restore is unfinished: repeat pykvctl hosts restore --dir '$folder', or give it --abort"

for host; do
  [ -d "$host" ] || fail "there is no folder $PWD/$host"
  if openssl x509 -noout -checkend 0 -in "$host/tls.crt" 2>/dev/null | grep -q 'will expire'; then
    fail "the certificate of $host has expired: run pykvctl init --renew --dir '$folder', then rerun this script"
  fi
  if ! sed '1,/^ETCD_JOIN=/d; /^# END of the copy/,$d' "$host/pykvd.conf" | cmp -s - ../shared.conf ||
    sed '1,/^# END of the copy/d' "$host/pykvd.conf" | LC_ALL=C grep -qvE '^(#|#.*[^\\]|[A-Z0-9_]+=[!-}]*|)$' ||
    ! cmp -s "$host/backup.key" ../admin/backup.key; then
    pykvctl init --refresh --dir ..
  fi
done

failed=
for host; do
  echo "== $host"
  tar -C "$host" -cf - . | ssh "$host" 'mkdir -p -m 700 .pykvd-install && tar -C .pykvd-install -xf -' &&
    ssh -t "$host" 'sudo sh .pykvd-install/install.sh; ended=$?; rm -rf .pykvd-install; exit $ended' ||
    failed="$failed $host"
done
[ -z "$failed" ] || fail "failed on$failed"
