#!/bin/sh
# Copies each host's folder there and runs its install.sh: sh deploy.sh [HOST...]
# It needs ssh and sudo on the hosts, and stops at the first that fails. It can be repeated.
set -eu
cd "$(dirname "$0")/hosts"
[ $# -gt 0 ] || set -- *

for host; do
  [ -d "$host" ] || { echo "deploy.sh: there is no folder $PWD/$host" >&2; exit 1; }
  echo "== $host"
  tar -C "$host" -cf - . | ssh "$host" 'mkdir -p -m 700 .pykvd-install && tar -C .pykvd-install -xf -'
  ssh -t "$host" 'sudo sh .pykvd-install/install.sh; ended=$?; rm -rf .pykvd-install; exit $ended'
done
