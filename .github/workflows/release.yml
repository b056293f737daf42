# CONTRIBUTING.md, "Releases", lists the repository settings that this needs.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  checks:
    uses: ./.github/workflows/steps.yml
    with:
      steps: full

  build:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: pip install build -e '.[docs]'
      - name: The tag is the version
        run: test "$(replog --version)" = "replog ${GITHUB_REF_NAME#v}"
      - run: python -m docs.docsite.sources && zensical build --strict
      - name: Point the packages to this repository # PyPI resolves no relative links
        run: |
          url=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY
          sed -Ei -e "/^!/s|\]\(([^):]+)\)|]($url/raw/$GITHUB_REF_NAME/\1)|" \
            -e "s|\]\(([^):#][^):]*)\)|]($url/blob/$GITHUB_REF_NAME/\1)|g" README.md
          sed -i "s|^  repository: .*|  repository: ghcr.io/${GITHUB_REPOSITORY,,}|" cluster/helm/replog/values.yaml
      - run: python -m build --outdir dist/python
      - run: helm package cluster/helm/replog --destination dist/chart
      - name: Extract the newest section of the changelog
        run: |
          awk '/^## / { section++; next } section == 1' CHANGELOG.md |
            sed "s|](docs/|]($GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/|g" >dist/notes.md
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: dist
      - uses: actions/upload-pages-artifact@v4
        with:
          path: build/site

  publish:
    needs: [checks, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      - name: Push the image and the chart
        run: |
          repository=ghcr.io/${GITHUB_REPOSITORY,,}
          docker build -f cluster/Dockerfile -t "$repository:${GITHUB_REF_NAME#v}" .
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          docker push "$repository:${GITHUB_REF_NAME#v}"
          helm push dist/chart/*.tgz "oci://$repository/charts"
      - name: Publish the release # it exists after a rerun, or if the tag was made on the releases page
        run: |
          if gh release view "$GITHUB_REF_NAME" >/dev/null; then
            gh release upload "$GITHUB_REF_NAME" --clobber dist/python/* dist/chart/*
          else
            gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file dist/notes.md dist/python/* dist/chart/*
          fi

  pypi:
    needs: publish
    if: vars.PUBLISH_TO_PYPI == 'true'
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          packages-dir: python

  site:
    needs: publish
    runs-on: ubuntu-24.04
    environment: github-pages
    permissions:
      pages: write
      id-token: write
    steps:
      - uses: actions/deploy-pages@v4
