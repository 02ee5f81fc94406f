#!/usr/bin/env bash
# setup.sh windows|arm64: a Python for that machine in .platforms/, and the pinned wheels for it.
# It needs micromamba, and on Debian these packages:
#   windows: wine wine64 iproute2
#   arm64:   qemu-user-static libc6-arm64-cross libstdc++6-arm64-cross
set -euo pipefail
cd "$(dirname "$0")/../.."
home=$PWD/.platforms/$1
# Python 3.12 calls functions of Windows that Wine 8 lacks.
if [ "$1" = windows ]; then version=3.11; else version=3.12; fi

# Prints what pykvd and these tests require there. pip would apply the markers of this machine.
requirements() {
  python - "$1" $version <<'PY'
import sys, tomllib
from packaging.requirements import Requirement

there = {"sys_platform": sys.argv[1], "python_version": sys.argv[2]}
with open("pyproject.toml", "rb") as file:
    for each in map(Requirement, tomllib.load(file)["project"]["dependencies"]):
        if not each.marker or each.marker.evaluate(there):
            print(f"{each.name}{each.specifier}")
print("pytest", "pytest-asyncio", "pytest-timeout", "pytest-xdist", sep="\n")
PY
}

new_python() {
  rm -rf "$home"
  micromamba create --quiet --yes --prefix "$home/python" --platform "$1" \
    --channel conda-forge python=$version
}

wheels=(--quiet --constraint constraints.txt --python-version "$version" --only-binary :all:)
case $1 in
windows)
  new_python win-64
  python -m zipfile --extract "$home"/python/Lib/ensurepip/_bundled/pip-*.whl "$home/pip"
  python -m pip download "${wheels[@]}" --platform win_amd64 --dest "$home/wheels" \
    --requirement <(requirements win32) colorama psutil setuptools
  ;;
arm64)
  new_python linux-aarch64
  site=$home/python/lib/python$version/site-packages
  python -m pip install "${wheels[@]}" --target "$site" --no-compile \
    --platform=manylinux{2014,_2_24,_2_28}_aarch64 \
    --requirement <(requirements linux) h2 hypothesis obstore prometheus-client psutil websockets
  echo "$PWD" >"$site/checkout.pth"
  # With -0 this script is sys.executable, so child processes run in qemu without binfmt_misc.
  # With -R qemu uses addresses again; else it keeps 24 MB for each store that was ever mapped.
  cat >"$home/python/bin/emulated" <<SH
#!/bin/sh
exec qemu-aarch64-static -L /usr/aarch64-linux-gnu -R 128G -0 "\$0" \\
  "$home/python/bin/python$version" "\$@"
SH
  chmod +x "$home/python/bin/emulated"
  # The first start compiles the modules, which takes longer than a test waits for a server.
  "$home/python/bin/emulated" -c 'import pykvd.cli, pykvd.server.process, pykvd.server.member'
  ;;
esac
touch "$home/ready"
