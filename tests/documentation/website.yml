# The configuration of Zensical. website.py adds the navigation, and writes it to build/site. Paths are relative to that.
site_name: VaultDB
docs_dir: pages
site_dir: html
theme:
  font: false
  features: [content.code.copy, navigation.footer, search.highlight]
markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc: {permalink: true}
plugins:
  - search
