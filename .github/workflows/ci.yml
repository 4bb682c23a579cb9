# Runs the parts of .ci/run, and the short run on each newer PostgreSQL, side by side and as root on Debian 12.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    name: PostgreSQL ${{ matrix.postgres }}, ${{ matrix.part }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { postgres: 15, part: short, command: .ci/run short }
          - { postgres: 15, part: rest, command: .ci/run rest }
          - { postgres: 15, part: assert, command: .ci/run assert }
          - { postgres: 15, part: release, command: .ci/run release }
          - { postgres: 16, part: short, command: scripts/matrix --only --quick bookworm-pg16 }
          - { postgres: 17, part: short, command: scripts/matrix --only --quick trixie }
          - { postgres: 18, part: short, command: scripts/matrix --only --quick sid }
    runs-on: ubuntu-latest
    timeout-minutes: 120
    container:
      image: debian:12
      # The tests mount a tmpfs. They also wait until stopped servers are gone, so an init process must reap them.
      options: --privileged --init --shm-size=2g
    steps:
      # Without git, the checkout would be an archive. The tests build the earlier releases from the history.
      # The .NET SDK is downloaded with curl, and does not start without ICU.
      - name: Install git, curl and ICU
        run: |
          apt-get update
          apt-get install -y --no-install-recommends ca-certificates curl libicu72 git
          git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      # The tests get docker-compose, actionlint, Go, Python, Node.js and a JDK 21 with it, and the matrix gets PostgreSQL 16.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # Without the SDK, .ci/run would leave .NET out. The other jobs test in systems of their own, which lack it.
      - if: matrix.postgres == 15
        uses: actions/setup-dotnet@v5
        with:
          dotnet-version: 10.0.x
      - name: Install a JDK and Maven
        if: matrix.part == 'rest' || matrix.part == 'release'
        run: apt-get install -y --no-install-recommends maven openjdk-17-jdk-headless
      # Naming the shell turns pipefail on.
      - run: ${{ matrix.command }} | tee "$RUNNER_TEMP/tests.log"
        shell: bash
      # .ci/run passes without .NET where NuGet does not answer, but this workflow must test it.
      - name: Check that no client was left out
        run: |
          ! grep '^CI has left out ' "$RUNNER_TEMP/tests.log"
      # Debian unstable moves on to each new major version.
      - name: Check which PostgreSQL was tested
        run: grep '^PostgreSQL ${{ matrix.postgres }}\.' "$RUNNER_TEMP/tests.log"
