# For a tag, attaches the files of "make dist" and the Debian packages to a draft of its release.
name: Release

on:
  push:
    tags: ['v[0-9]*']

permissions:
  contents: read

defaults:
  run:
    # Naming the shell turns pipefail on.
    shell: bash

jobs:
  dist:
    runs-on: ubuntu-latest
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names this version
        run: grep --fixed-strings --line-regexp "default_version = '${GITHUB_REF_NAME#v}'" outbox.control
      - uses: actions/setup-dotnet@v5
        with:
          dotnet-version: 10.0.x
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 17
      - uses: actions/setup-node@v5
        with:
          node-version: 24
      - uses: actions/setup-python@v6
        with:
          python-version: '3.14'
      - run: make dist
      - name: Check that no library was left out
        run: ls dist/*.nupkg dist/*.tgz dist/*.whl dist/pg-outbox-go-* dist/pg-outbox-java-*
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist

  debian:
    strategy:
      matrix:
        suite: [bookworm, trixie]
    runs-on: ubuntu-latest
    timeout-minutes: 60
    container:
      image: debian:12
      # scripts/package builds and tries the packages in bare systems, which have mounts of their own.
      options: --privileged --init
    env:
      SUITE: ${{ matrix.suite }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: scripts/package --keep debs "$SUITE"
      # outbox-tools has the same file name in each suite.
      - name: Add the suite to the names
        run: for file in "debs/$SUITE"/*.deb; do mv "$file" "${file%.deb}.$SUITE.deb"; done
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.suite }}
          path: debs/${{ matrix.suite }}
          if-no-files-found: error

  # Only this job may write, and it runs no code of the checkout.
  attach:
    needs: [dist, debian]
    runs-on: ubuntu-latest
    timeout-minutes: 10
    permissions:
      contents: write
    env:
      GH_REPO: ${{ github.repository }}
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v5
        with:
          merge-multiple: true
      - run: sha256sum -- *.deb >>SHA256SUMS
      - name: Attach the files
        run: |
          gh release view "$GITHUB_REF_NAME" ||
            gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.'
          gh release upload "$GITHUB_REF_NAME" --clobber ./*
