# Tests every change, runs the long tests and the newest Python each night, and builds a release at
# a tag. Nothing is published: wheels and image are kept as artifacts of the run.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

env:
  PYKVD_TEST_SKIPS: .ci/expected-skips

jobs:
  check:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # Debian's etcd and Chromium are the tested ones; tests make namespaces and mount small disks.
    container: &debian
      image: python:3.11-bookworm
      options: &options --init --shm-size 4g --privileged
    steps:
      - &checkout
        uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the tests run earlier releases from the history
      - &trust
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - &micromamba
        uses: mamba-org/setup-micromamba@v2
      - run: .ci/run
        env:
          CI_BASE: ${{ github.event.pull_request.base.sha || github.event.before }}

  newest-python:
    if: &nightly github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: python:3.15-bookworm
      options: *options
    steps:
      - *checkout
      - *trust
      - *micromamba
      - run: .ci/programs
      - run: make test integration costly

  long:
    if: *nightly
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: *debian
    strategy:
      fail-fast: false
      matrix:
        part: [1, 2, 3, 4]
        build: [pure, compiled]
    steps:
      - *checkout
      - *trust
      - *micromamba
      - run: .ci/programs --long
      - run: make long PART=${{ matrix.part }}/4 BUILD=${{ matrix.build }}

  whole:
    if: *nightly
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container: *debian
    strategy:
      fail-fast: false
      matrix:
        target: [costly, compiled, lowest, dist, audit, unpinned, full-size, soak]
    steps:
      - *checkout
      - *trust
      - *micromamba
      - run: .ci/programs
      - run: make ${{ matrix.target }}

  hosts:
    if: *nightly
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container: *debian
    steps:
      - *checkout
      - *trust
      - *micromamba
      - run: apt-get update && apt-get install --yes debootstrap systemd-container buildah iproute2
      - run: make hosts

  emulated:
    if: *nightly
    runs-on: ubuntu-24.04
    timeout-minutes: 150
    container: *debian
    strategy:
      fail-fast: false
      matrix:
        include:
          - target: windows
            packages: wine wine64
          - target: arm64
            packages: qemu-user-static libc6-arm64-cross libstdc++6-arm64-cross
    steps:
      - *checkout
      - *trust
      - *micromamba
      - run: .ci/programs
      - run: apt-get update && apt-get install --yes --no-install-recommends ${{ matrix.packages }}
      - run: make ${{ matrix.target }}

  # The tests of `make windows` on Windows itself, with the servers in WSL.
  windows:
    if: *nightly
    runs-on: windows-2025
    timeout-minutes: 60
    steps:
      - *checkout
      - &python
        uses: actions/setup-python@v5
        with:
          python-version: "3.12"
      - uses: Vampire/setup-wsl@v6
        with:
          distribution: Ubuntu-24.04
          additional-packages: python3-venv
      - name: Install the server in WSL
        shell: wsl-bash {0}
        run: python3 -m venv /opt/pykvd && /opt/pykvd/bin/pip install --constraint constraints.txt .
      - name: Install both distributions
        shell: bash
        run: |
          export PIP_CONSTRAINT=constraints.txt
          for each in whole client; do python -m venv ".platforms/windows/$each"; done
          .platforms/windows/whole/Scripts/pip install . psutil pytest pytest-asyncio pytest-timeout pytest-xdist
          .platforms/windows/client/Scripts/pip install './packaging/client[pykvctl]'
      - name: Test
        run: |
          Start-Process wsl '--exec /opt/pykvd/bin/python -m tests.platforms.launcher'
          .platforms/windows/whole/Scripts/python -m pytest -p tests.platforms.windows.plugin '@tests/platforms/windows/arguments'

  # The harness of the other tests needs Linux.
  macos:
    if: *nightly
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - *checkout
      - *python
      - run: pip install --constraint constraints.txt '.[test]'
      - run: python -m pytest --confcutdir tests/platforms tests/platforms/test_macos.py

  wheels:
    if: github.ref_type == 'tag'
    needs: check
    runs-on: ${{ matrix.machine }}
    strategy:
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    steps:
      - *checkout
      - name: Compiled wheels
        run: pipx run cibuildwheel --archs native --output-dir wheelhouse
      - name: Pure wheels and the source package
        if: matrix.machine == 'ubuntu-24.04'
        run: make dist && cp dist/* wheelhouse/
      - uses: actions/upload-artifact@v4
        with:
          name: wheels-${{ matrix.machine }}
          path: wheelhouse/

  image:
    if: github.ref_type == 'tag'
    needs: check
    runs-on: ubuntu-24.04
    steps:
      - *checkout
      - run: docker build --tag "pykvd:$GITHUB_REF_NAME" .
      - run: docker run --rm "pykvd:$GITHUB_REF_NAME" pykvd --version | grep -x 'Build. compiled'
      - run: docker save "pykvd:$GITHUB_REF_NAME" | gzip > image.tar.gz
      - uses: actions/upload-artifact@v4
        with:
          name: image
          path: image.tar.gz
