# Distributes the files of a release that a maintainer has published. It builds nothing.
name: Publish

on:
  release:
    types: [published]

permissions:
  contents: read

env:
  GH_TOKEN: ${{ github.token }}
  GH_REPO: ${{ github.repository }}
  REGISTRY: ${{ vars.REGISTRY }}

defaults:
  run:
    shell: bash

jobs:
  registry:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
    steps:
      - run: gh release download "$GITHUB_REF_NAME" && sha256sum --check --strict SHA256SUMS
      - name: Push the image
        run: |
          version=${GITHUB_REF_NAME#v}
          printenv GH_TOKEN | podman login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin
          podman manifest create pgherd
          for archive in pgherd-*-image-*.tar; do
            podman manifest add pgherd "oci-archive:$archive"
          done
          podman manifest push --all pgherd "docker://$REGISTRY/${GITHUB_REPOSITORY,,}:$version"
      - name: Push the chart
        run: |
          printenv GH_TOKEN | helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin
          helm push pgherd-*.tgz "oci://$REGISTRY/${GITHUB_REPOSITORY_OWNER,,}/charts"

  repositories:
    if: ${{ !github.event.release.prerelease }}
    runs-on: ubuntu-latest
    timeout-minutes: 30
    concurrency: pages
    environment: github-pages
    permissions:
      contents: read
      id-token: write
      pages: write
    steps:
      - run: |
          gh release download "$GITHUB_REF_NAME" --pattern pgherd-repository.tar --pattern SHA256SUMS
          sha256sum --check --strict --ignore-missing SHA256SUMS
          mkdir site
          tar -C site -xf pgherd-repository.tar
      - uses: actions/upload-pages-artifact@v3
        with:
          path: site
      - uses: actions/deploy-pages@v4
