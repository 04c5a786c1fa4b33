# Builds the packages, the container image and the client packages from a tag, and publishes them.
name: Release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
concurrency:
  group: release-${{ github.ref }}
defaults:
  run:
    shell: bash
env:
  CARGO_TARGET_DIR: /tmp/target
  TAG: ${{ github.ref_name }}

jobs:
  # On Debian 12, because the programs need a C library at least as new as the one that they were built with.
  # It leaves out ./.github/actions/setup, so that nothing from another run's cache gets into a release.
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # In a container the checkout belongs to another user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: apt-get update && apt-get install --yes --no-install-recommends python3-venv
      - run: scripts/release/check_release.py "$TAG"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: make package
        env:
          MAINTAINER: ${{ vars.PACKAGE_MAINTAINER }}
      # `make package` only warns if it lacks the tools for a client package.
      - name: Require the client packages
        run: ls "$CARGO_TARGET_DIR"/packages/{reeve-client-*.tgz,reeve_client-*.whl}
      - uses: actions/upload-artifact@v7
        with:
          name: packages
          path: /tmp/target/packages
          if-no-files-found: error

  image:
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: packages
          path: ${{ runner.temp }}/packages
      # The tarball replaces the Dockerfile's `build` stage, so the image has the same programs as the packages.
      - name: Build the image
        run: |
          mkdir -p "$RUNNER_TEMP/programs/out"
          tar --extract --file "$RUNNER_TEMP"/packages/reeve-*.tar.gz --directory "$RUNNER_TEMP/programs/out" \
            --strip-components=2 --wildcards --no-wildcards-match-slash '*/bin/*'
          docker build --file deploy/container/Dockerfile --build-context "build=$RUNNER_TEMP/programs" \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" \
            --label "org.opencontainers.image.version=${TAG#v}" \
            --label "org.opencontainers.image.revision=$(git rev-parse HEAD)" \
            --tag "reeve:${TAG#v}" .
      - name: Check that its programs start
        run: |
          for program in reeve reeve-registry reeve-agent; do
            docker run --rm --network none "reeve:${TAG#v}" "$program" --version | grep --fixed-strings "${TAG#v}"
          done
      - name: Save the image
        run: docker save "reeve:${TAG#v}" | gzip >"container-image-${TAG#v}-amd64.tar.gz"
      - uses: actions/upload-artifact@v7
        with:
          name: image
          path: container-image-*.tar.gz
          if-no-files-found: error

  # A job of its own, so that the token that may write is not on a machine that ran the build or its dependencies.
  publish:
    needs: [packages, image]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - name: Refuse to replace a release
        run: |
          releases=$(gh api --paginate "repos/$GH_REPO/releases" --jq '.[].tag_name')
          if grep --quiet --line-regexp --fixed-strings "$TAG" <<<"$releases"; then
            echo "$TAG already has a release. Publish a new version, or delete the release if it is a draft." >&2
            exit 1
          fi
      - uses: actions/download-artifact@v8
        with:
          path: files
          merge-multiple: true
      - name: Write the SHA-256 sums
        working-directory: files
        run: sha256sum -- *.deb *.tar.gz *.tgz *.whl >SHA256SUMS
      - name: Push the image
        run: |
          # Image names are in lower case.
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${TAG#v}
          docker load --input "files/container-image-${TAG#v}-amd64.tar.gz"
          docker tag "reeve:${TAG#v}" "$image"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$image"
          digest=$(docker image inspect --format '{{index .RepoDigests 0}}' "$image")
          echo "IMAGE=$image@${digest#*@}" >>"$GITHUB_ENV"
      - name: Create the release
        run: |
          source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$TAG
          cat >notes.md <<END
          See the [changelog]($source/CHANGELOG.md), and how to [install]($source/docs/start/install.md) or [upgrade]($source/docs/guides/upgrades.md).

          The container image is \`$IMAGE\`. Check downloads with \`sha256sum --check --ignore-missing SHA256SUMS\`.
          END
          gh release create "$TAG" --verify-tag --title "Reeve ${TAG#v}" --notes-file notes.md files/*
