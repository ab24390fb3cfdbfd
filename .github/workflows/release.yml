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
    timeout-minutes: 90 # every platform is compiled without a cache
    permissions:
      contents: write # to create the release
      id-token: write # to get a signing certificate from Sigstore
      attestations: write
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
          check-latest: true
          cache: false # a release is built from source alone
      - name: The tag is the version of the source
        run: grep -Fx "const Number = \"${GITHUB_REF_NAME#v}\"" internal/version/version.go
      - name: Free disk space for the build caches of all platforms # GitHub promises only 14 GB
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
      - run: make dist
      - name: Sign the checksums, with their provenance
        id: attest
        uses: actions/attest-build-provenance@v4
        with:
          subject-path: dist/SHA256SUMS
      - name: Verify the files as docs/install.md says
        working-directory: dist
        env:
          BUNDLE: ${{ steps.attest.outputs.bundle-path }}
          GH_TOKEN: ${{ github.token }}
        run: |
          cp "$BUNDLE" SHA256SUMS.sigstore.json
          gh attestation verify SHA256SUMS --bundle SHA256SUMS.sigstore.json --repo "$GITHUB_REPOSITORY" \
            --signer-workflow "$GITHUB_REPOSITORY/.github/workflows/release.yml" --source-ref "$GITHUB_REF"
          sha256sum --check SHA256SUMS
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes "See CHANGELOG.md. Built with $(go env GOVERSION)." dist/*
