site_name: pykvd
site_description: A distributed key-value store in Python that speaks the etcd v3 API
docs_dir: docs
site_dir: site
strict: true
use_directory_urls: false

theme:
  name: material
  # Everything a page needs is in the site: no fonts or scripts from elsewhere.
  font: false
  features:
    - content.code.copy
    - navigation.sections

plugins:
  - search
  - mkdocstrings:
      default_handler: python
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: google
            heading_level: 2
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false

markdown_extensions:
  - admonition
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences

nav:
  - Home: index.md
  - Tutorial: tutorial.md
  - Guides:
      - Production: production.md
      - Sizing and tuning: sizing.md
      - Embedding: embedding.md
      - Testing: testing.md
      - Client library: client.md
      - Command line: cli.md
      - Deploying: deploying.md
      - Console: console.md
      - Operating: operating.md
      - Quotas for a prefix: quotas.md
      - Upgrading: upgrading.md
      - Backups: backups.md
      - Security: security.md
      - Monitoring: monitoring.md
      - HTTP and JSON: http.md
      - The v2 API: v2.md
      - Proxies: proxies.md
      - Migrating from etcd: migrating.md
  - Reference:
      - Guarantees: guarantees.md
      - Limits: limits.md
      - Compatibility: compatibility.md
      - Embedding: reference/embedding.md
      - Client: reference/client.md
      - Configuration: reference/configuration.md
      - Backups: reference/backups.md
      - pytest plugin: reference/testing.md
      - Extensions of the wire API: reference/extensions.md
  - How it works:
      - Architecture: architecture.md
      - Performance: performance.md
      - Decisions:
          - Own transport: adr/0001-own-transport.md
          - WAL format: adr/0002-wal-format.md
          - Store layout: adr/0003-store-layout.md
          - Descriptor pool: adr/0004-descriptor-pool.md
          - Peer transport: adr/0005-peer-transport.md
          - TLS: adr/0006-tls.md
          - Client transport: adr/0007-client-transport.md
          - Comparing members: adr/0008-comparing-members.md
          - Forming a cluster: adr/0009-forming-a-cluster.md
          - Console: adr/0010-console.md
          - Worker processes: adr/0011-workers.md
          - Compiled core: adr/0012-compiled-core.md
          - Feature levels and identity: adr/0013-feature-levels.md
          - Fair turns: adr/0014-fair-turns.md
          - Applying in slices: adr/0015-applying-in-slices.md
