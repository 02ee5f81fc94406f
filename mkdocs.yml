site_name: pykvd
site_description: A strongly consistent, Raft-replicated key-value store in Python that speaks the etcd v3 API
docs_dir: docs
site_dir: site
strict: true
use_directory_urls: false
validation:
  anchors: warn
  omitted_files: warn

theme:
  name: material
  # Everything a page needs is in the site: no fonts or scripts from elsewhere.
  font: false
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
  features:
    - content.code.copy
    - navigation.sections

plugins:
  - search:
      # By default, punctuation counts as part of the word beside it.
      separator: '[\s\-,:;()"]+|\.(?!\w)'
  - offline

hooks: [scripts/site_hooks.py]

extra_css: [theme/site.css]
extra:
  # Search in a site that is opened from disk; `offline` would fetch this script from elsewhere.
  polyfills: [theme/iframe-worker.js]

markdown_extensions:
  - admonition
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight:
      pygments_lang_class: true
  - pymdownx.superfences

nav:
  - Start:
      - Home: index.md
      - When to use pykvd: when-to-use.md
      - Installing: installing.md
      - Tutorial: tutorial.md
  - Python:
      - Client library: client.md
      - Coordination: coordination.md
      - Queues: queues.md
      - Connections and errors: connections.md
      - Embedding: embedding.md
      - Testing: testing.md
  - Run:
      - A single server: single-server.md
      - Production: production.md
      - Backups: backups.md
      - Operating: operating.md
  - When you need it:
      - How do I …: how-do-i.md
      - Examples: examples.md
      - Tools:
          - Command line: cli.md
          - Scripts and services: scripts.md
          - Console: console.md
          - HTTP and JSON: http.md
      - Setting up:
          - Embedding on several hosts: several-hosts.md
          - From a directory to a cluster: moving.md
          - Certificates: certificates.md
          - Security: security.md
          - Sizing and tuning: sizing.md
          - Deploying: deploying.md
          - Monitoring: monitoring.md
          - Quotas for a prefix: quotas.md
      - Repairing and upgrading:
          - Doctor: doctor.md
          - Troubleshooting: troubleshooting.md
          - Recovery: recovery.md
          - Upgrading: upgrading.md
          - Changelog: changelog.md
      - Coming from etcd:
          - Migrating: migrating.md
          - Coming from python-etcd3: python-etcd3.md
          - Differences: reference/differences.md
          - Discovery: discovery.md
          - Proxies: proxies.md
          - The v2 API: v2.md
      - Reference:
          - Glossary: glossary.md
          - Guarantees: guarantees.md
          - Limits: limits.md
          - Compatibility: compatibility.md
          - Performance: performance.md
          - How pykvd is tested: how-it-is-tested.md
          - Server options: reference/flags.md
          - Commands: reference/commands.md
          - Metrics and logs: reference/metrics.md
          - Archives: reference/archives.md
          - Extensions of the wire API: reference/extensions.md
          - In detail:
              - Client: reference/client-details.md
              - Recipes: reference/recipes.md
              - Embedding: reference/embedding-details.md
              - HTTP proxies: reference/http-proxies.md
              - Command line: reference/cli-details.md
              - Guarantees: reference/guarantees-details.md
              - Operating: reference/operating-details.md
              - Monitoring: reference/monitoring-details.md
              - Security: reference/security-details.md
              - Recovery: reference/recovery-details.md
              - Migrating: reference/migrating-details.md
              - Members' messages: reference/member-messages.md
              - Platforms: reference/platforms.md
              - Older releases: reference/older-releases.md
      - Python API:
          - Blocking client: reference/client.md
          - asyncio client: reference/asyncio.md
          - Results: reference/results.md
          - Conditions and operations: reference/transactions.md
          - Errors: reference/errors.md
          - Servers in a program: reference/embedding.md
          - Configuration: reference/configuration.md
          - Backups from Python: reference/backups.md
          - pytest fixtures: reference/testing.md
          - Proxies in a program: reference/proxies.md
          - Transports: reference/transports.md
  - Changing pykvd:
      - Architecture: architecture.md
      - Where do I change X?: changing.md
      - Benchmark results: reference/benchmarks.md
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
          - Checksums: adr/0016-checksums.md
          - A daemon for a directory: adr/0017-a-daemon-for-a-directory.md
          - Fast elections: adr/0018-fast-elections.md
          - Dating archives: adr/0019-dating-archives.md
          - Writes with an identity: adr/0020-writes-with-an-identity.md
          - Reads from memory: adr/0021-reads-from-memory.md
          - Succession of timelines: adr/0022-succession-of-timelines.md
          - Tricks that stay: adr/0023-tricks-that-stay.md
          - Four races: adr/0024-four-races.md
          - Bounded resources: adr/0025-bounded-resources.md
          - Reading archives back: adr/0026-reading-archives-back.md
