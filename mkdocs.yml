# Build with `mkdocs build`, preview with `mkdocs serve`. Both need the extra `docs`.
site_name: replog
site_description: A Raft replicated log for Python
site_dir: build/site
strict: true
hooks: [docs/docsite/hooks.py]
exclude_docs: /docsite/
not_in_nav: /chaos.md # forwards a link that released help texts print
watch: [replog, examples]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

nav:
  - Home: index.md
  - Start:
      - Tutorial: getting-started.md
      - Choosing an API: choosing.md
      - Examples: examples.md
  - Concepts:
      - How a cluster works: concepts.md
      - Guarantees: promises.md
      - Glossary: glossary.md
  - Build:
      - Replicated objects: embedding.md
      - HTTP and the shell: http.md
      - Locks, elections and queues: locks.md
      - Evolving objects: evolution.md
      - Key-value client: key-value.md
      - Key-value store and etcd API: etcd.md
      - Storage engines: engines.md
      - Event log: events.md
      - SQL service: sql.md
      - Django: django.md
      - SQLite and state on disk: state-on-disk.md
      - State machines: state-machines.md
      - Build a key-value store: own-store.md
      - Testing: testing.md
      - Write-ahead log: wal.md
  - Operate:
      - Production checklist: production.md
      - Your application under Compose: compose.md
      - Three machines: hosts.md
      - Deployment: deployment.md
      - Kubernetes: kubernetes.md
      - Operating a cluster: operations.md
      - Joining by address: joining.md
      - Security: security.md
      - Monitoring: monitoring.md
      - Deploying code: deploying-code.md
      - Upgrading: upgrading.md
      - Backup and restore: backup.md
      - Recovery: recovery.md
      - Troubleshooting: troubleshooting.md
  - Reference:
      - Configuration: reference/configuration.md
      - Command line: reference/cli.md
      - Metrics: reference/metrics.md
      - Errors: reference/errors.md
      - Python API:
          - Overview: reference/api.md
          # `docs/docsite/hooks.py` generates these pages, and the changelog and contributing pages.
          - replog: reference/api/replog.md
          - replog.objects: reference/api/replog.objects.md
          - replog.kv: reference/api/replog.kv.md
          - replog.events: reference/api/replog.events.md
          - replog.blocking: reference/api/replog.blocking.md
          - replog.client: reference/api/replog.client.md
          - replog.backup: reference/api/replog.backup.md
          - replog.restore: reference/api/replog.restore.md
          - replog.service: reference/api/replog.service.md
          - replog.tracing: reference/api/replog.tracing.md
          - replog.testing: reference/api/replog.testing.md
          - replog.sqlite: reference/api/replog.sqlite.md
          - replog.sqlite.dbapi: reference/api/replog.sqlite.dbapi.md
          - replog.wal: reference/api/replog.wal.md
          - replog.raft: reference/api/replog.raft.md
      - Limits: reference/limits.md
      - Applications:
          - Replicated objects: reference/objects.md
          - HTTP API: reference/http.md
          - Code and schema changes: reference/code-changes.md
          - Key-value store: reference/etcd.md
          - Event log: reference/events.md
          - SQL service: reference/sql.md
          - SQLite commands: reference/sqlite.md
          - State machines: reference/state-machines.md
          - Testing tools: reference/testing.md
          - WAL tools: reference/wal-cli.md
      - Operations:
          - Node behaviour: reference/nodes.md
          - Membership: reference/membership.md
          - Compose and Helm: reference/deployment.md
          - Several hosts: reference/hosts.md
          - Security: reference/security.md
          - Monitoring: reference/monitoring.md
          - Backups: reference/backups.md
      - Faults:
          - One cluster, one history: reference/history.md
          - Corruption and repair: reference/repair.md
          - Replay and divergence: reference/divergence.md
      - Upgrade reference: reference/upgrades.md
      - Changelog: changelog.md
  - Internals:
      - Architecture: internals/architecture.md
      - Storage: internals/storage.md
      - Write-ahead log: internals/wal.md
      - SQL service: internals/sql.md
      - Safety beyond Raft: internals/safety.md
      - Verification: internals/verification.md
      - Chaos testing: internals/chaos.md
      - Benchmarks: internals/benchmarks.md
      - Contributing: contributing.md
      - Security policy: security-policy.md

theme:
  name: material
  font: false # the site loads nothing from other hosts
  icon:
    logo: material/server-network
  features:
    - content.code.copy
    - navigation.footer
    - navigation.tabs
    - search.highlight
    - toc.follow
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/weather-night, name: Switch to dark mode}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/weather-sunny, name: Switch to light mode}

extra_css: [site.css]

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      # The same anchors as on GitHub.
      slugify: !!python/object/apply:pymdownx.slugs.slugify {kwds: {case: lower}}

plugins:
  - search:
      separator: '[\s\-,:;!?=\[\]()"`/]+|\.(?!\d)' # also splits dotted names, but not at underscores
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            docstring_style: null
            extensions: [docs/docsite/derived_methods.py]
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_if_no_docstring: true
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            show_symbol_type_heading: true
            signature_crossrefs: true
