# Publishes the release of a tag such as v1.2.0. docs/dev/releasing.md lists the settings that it needs.
# This workflow passes actionlint, but it has never run.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions: {}

concurrency: release

defaults:
  run:
    shell: bash

env:
  REGISTRY: ${{ vars.REGISTRY }}

jobs:
  build:
    runs-on: ubuntu-24.04
    container: debian:12
    timeout-minutes: 60
    environment: release
    permissions:
      contents: read
    steps:
      - name: Check the repository's settings
        env:
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          HAS_REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD && 'yes' }}
          HAS_SIGNING_KEY: ${{ secrets.SIGNING_KEY && 'yes' }}
        run: |
          : "${REGISTRY:?set the variable REGISTRY}" "${REGISTRY_USER:?set the variable REGISTRY_USER}"
          : "${HAS_REGISTRY_PASSWORD:?set the secret REGISTRY_PASSWORD}" "${HAS_SIGNING_KEY:?set the secret SIGNING_KEY}"
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag is the source's version
        run: |
          version=${GITHUB_REF_NAME#v}
          fail() { echo "::error::$1"; exit 1; }
          grep -qxF "version = \"$version\"" pyproject.toml || fail "pyproject.toml does not have the version $version"
          grep -qF "## [$version] - " CHANGELOG.md || fail "CHANGELOG.md has no dated section for $version"
      - run: scripts/setup release
      - name: Import the signing key
        env:
          SIGNING_KEY: ${{ secrets.SIGNING_KEY }}
        run: gpg --batch --import <<<"$SIGNING_KEY"
      - name: Build and sign
        run: |
          key=$(gpg --list-secret-keys --with-colons | awk -F : '$1 == "fpr" && !seen++ { print $10 }')
          make release KEY="$key"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
          if-no-files-found: error

  # A job of its own, so that the site's generator never runs beside the signing key.
  manual:
    runs-on: ubuntu-24.04
    container: debian:12
    timeout-minutes: 30
    permissions:
      contents: read
    steps:
      - run: apt-get update && apt-get install --yes --no-install-recommends ca-certificates git make
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: make docs
      - uses: actions/upload-artifact@v4
        with:
          name: site
          path: site
          if-no-files-found: error

  # This job fails if the release exists, and the later jobs need it. So a second build of a version is never published.
  packages:
    needs: [build, manual]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - name: Create the GitHub release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          tar --create --file sources.tar sources # a release has no directories
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "tulle ${GITHUB_REF_NAME#v}" \
            --notes "Read the [upgrade steps]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md) first." \
            tulle* sources.tar SHA256SUMS SHA256SUMS.asc

  registry:
    needs: packages
    runs-on: ubuntu-24.04 # has skopeo and Helm
    timeout-minutes: 30
    environment: release
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - name: Push the image and the chart
        env:
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          version=${GITHUB_REF_NAME#v}
          login=(login --username "$REGISTRY_USER" --password-stdin "${REGISTRY%%/*}")
          skopeo "${login[@]}" <<<"$REGISTRY_PASSWORD"
          helm registry "${login[@]}" <<<"$REGISTRY_PASSWORD"
          skopeo copy --all oci-archive:tulle-image.tar "docker://${REGISTRY%/}/tulle:$version"
          helm push "tulle-$version.tgz" "oci://${REGISTRY%/}/charts" # it has the image's name and tag

  # The manual, with the apt and dnf repositories in packages/.
  site:
    needs: registry
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: site
          path: site
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: site/packages
      - uses: actions/upload-pages-artifact@v3
        with:
          path: site
      - id: deploy
        uses: actions/deploy-pages@v4
