name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  test-all:
    uses: ./.github/workflows/nightly.yml

  dist:
    needs: [ci, test-all]
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    permissions:
      contents: write # to create the release
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          check-latest: true
          cache: false # a release is built from source alone
      - name: The tag is the version of the source
        run: grep -Fx "const Number = \"${GITHUB_REF_NAME#v}\"" internal/version/version.go
      - run: make dist
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md. Built with $(go env GOVERSION)." dist/*
