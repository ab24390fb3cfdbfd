# The manual as a site: make site builds it into bin/site. hooks.py takes the navigation from docs/README.md.
site_name: Planetmesh
site_description: A site-to-site mesh VPN on WireGuard, with no central server
site_url: https://planetmesh.github.io/planetmesh/
docs_dir: ../../docs
site_dir: ../../bin/site
strict: true
hooks: [hooks.py]
extra_css: [assets/manual.css]

# The pages load nothing from other servers. With repo_url or a font, the theme would ask GitHub or Google.
extra:
  repository: https://github.com/planetmesh/planetmesh
theme:
  name: material
  font: false
  features: [navigation.top, search.highlight]

markdown_extensions:
  - toc:
      permalink: true
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}} # the anchors of GitHub
  - pymdownx.escapeall
  - pymdownx.superfences:
      custom_fences:
        # For the class mermaid, the theme would load Mermaid from a CDN.
        - {name: mermaid, class: diagram, format: !!python/name:pymdownx.superfences.fence_div_format ""}
