name: Site

on:
  push:
    branches: [main]
  pull_request:
    paths: [docs/**, packaging/site/**]

permissions:
  contents: read

concurrency: site-${{ github.ref }}

jobs:
  build:
    runs-on: ubuntu-24.04
    container: # nightly.yml explains the image and the options
      image: buildpack-deps:bookworm
      options: --privileged --init --cgroupns=host --volume /tmp --sysctl net.ipv6.conf.all.disable_ipv6=0
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
        with:
          cache: site
      - uses: actions/setup-node@v6
        with:
          node-version-file: packaging/site/package.json
      - run: make e2e-site
      - uses: actions/upload-pages-artifact@v4
        with:
          path: bin/site

  # In the settings of the repository, the source of GitHub Pages must be "GitHub Actions".
  publish:
    if: github.event_name == 'push'
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      pages: write
      id-token: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v4
