# `make docs` builds the site, and `make lint` checks its links. Every Markdown file of the repository is a page
# and needs an entry in `nav`, by its path from docs/. docs/site/hooks.py adds the pages outside docs/.
site_name: Folkmoot
site_description: An etcd-compatible store for service discovery, configuration, locks and leader election
repo_url: https://github.com/folkmoot/folkmoot
repo_name: folkmoot/folkmoot
edit_uri: edit/main/docs/
site_dir: target/site
# The pages can also be read from the disk, without a web server.
use_directory_urls: false
strict: true

nav:
  - Home: index.md
  - Get started:
      - Why Folkmoot: ../README.md
      - Ten-minute tour: guides/tour.md
      - Keys and transactions: guides/keys.md
      - How it works: concepts/overview.md
      - Install: guides/install.md
      - From empty machines to production: guides/production.md
      - The command line: guides/command-line.md
      - The console: guides/console.md
      - Troubleshooting: guides/troubleshooting.md
      - FAQ: faq.md
  - Guides:
      - Write a service:
          - FastAPI, Django, Flask and Celery: guides/python-services.md
          - Fastify, Express and NestJS: guides/node-services.md
          - Spring Boot: guides/spring.md
          - All languages, and .NET: guides/languages.md
          - Python: ../sdk-python/README.md
          - Node: ../sdk-node/README.md
          - Go: ../sdk-go/README.md
          - Java and Kotlin: ../sdk-jvm/README.md
          - Rust: ../sdk-rust/README.md
          - Ruby: ../sdk-ruby/README.md
          - Use the SDKs with etcd: guides/keep-etcd.md
          - Keep staging apart from production: guides/environments.md
          - Test your application: guides/testing.md
          - Application metrics and traces: guides/observability.md
      - Discover services:
          - Register and call a service: guides/discovery.md
          - Call a service by its name: guides/calling-services.md
          - DNS, Consul's API and health checks: guides/agent.md
          - Run an agent on each host: guides/agent-on-demand.md
          - Fail over to another site: guides/sites.md
          - Find Kubernetes pods: guides/kubernetes-link.md
      - Configure services:
          - Read and hot reload configuration: guides/typed-config.md
          - See and change settings: guides/settings.md
          - Write configuration items: guides/config-items.md
          - Release, canary and roll back: guides/releases.md
          - Encrypt secrets: guides/secrets.md
          - Environment variables and templates: guides/templates.md
          - Rolling restarts: guides/rolling-restarts.md
      - Coordinate work:
          - Elect a leader: guides/leaders.md
          - Distributed locks: guides/locks.md
          - Scheduled jobs and shards: guides/jobs.md
          - Queues: guides/queues.md
      - Connect a gateway:
          - Gateways and load balancers: guides/gateways.md
          - APISIX: guides/gateways/apisix.md
          - Caddy: guides/gateways/caddy.md
          - Envoy: guides/gateways/envoy.md
          - Fabio: guides/gateways/fabio.md
          - HAProxy: guides/gateways/haproxy.md
          - nginx: guides/gateways/nginx.md
          - Traefik: guides/gateways/traefik.md
          - gRPC clients: guides/gateways/grpc.md
          - Go applications: guides/gateways/go.md
          - go-zero and Kratos: guides/gateways/frameworks.md
          - Spring Cloud: guides/gateways/spring.md
          - Prometheus: guides/gateways/prometheus.md
      - Run a cluster:
          - Start a cluster, add and replace members: guides/cluster.md
          - The Helm chart: guides/chart.md
          - Check, monitor and free space: guides/operations.md
          - Be on call: guides/on-call.md
          - Look after a service: guides/services.md
          - See who changed what: guides/history.md
          - Back up: guides/backups.md
          - Recover and restore: guides/restore.md
          - Upgrade and roll back: guides/upgrades.md
          - When you outgrow one cluster: guides/scaling.md
          - Size a cluster for a fleet: guides/sizing.md
      - Secure it:
          - TLS, authentication and audit log: guides/security.md
          - Roles and permissions: guides/permissions.md
          - API tokens: guides/tokens.md
          - Take access away: guides/revoking.md
          - Logins for pods and CI: guides/logins.md
          - Single sign-on: guides/single-sign-on.md
          - Identity providers: guides/providers.md
      - Migrate:
          - From etcd, and back: guides/from-etcd.md
          - Replace etcd's image: guides/from-etcd-image.md
          - Replace etcd under Kubernetes: guides/kubernetes-datastore.md
          - From Consul: guides/from-consul.md
          - Consul clients: guides/gateways/consul-clients.md
          - Vault, Patroni and other state in Consul: guides/gateways/consul-storage.md
          - From Nacos or Eureka: guides/from-nacos-eureka.md
      - Example systems:
          - A gateway and its backends: ../examples/gateway/README.md
          - Services that reload configuration: ../examples/config-watch/README.md
          - Leaders in four languages: ../examples/leader-election/README.md
          - Change several keys at once: ../examples/transfer/README.md
          - Sell nothing twice: ../examples/flash-sale/README.md
          - Two sites: ../examples/sites/README.md
  - Concepts:
      - Guarantees and limitations: concepts/limitations.md
      - Choose a recipe: concepts/recipes.md
      - Stable and failed releases: concepts/release-states.md
      - Storage engines: concepts/engines.md
      - Finding and repairing corruption: concepts/scrub.md
      - Comparison with etcd, Consul and others: concepts/comparison.md
      - How it's tested: concepts/how-it-is-tested.md
      - When a member fails: concepts/member-failures.md
      - Vault, Patroni and APISIX under faults: concepts/programs-under-faults.md
  - Reference:
      - Overview: reference/index.md
      - Glossary: reference/glossary.md
      - The cluster file: reference/cluster-file.md
      - Server settings: reference/server-settings.md
      - Limits, quotas and rate limits: reference/limits.md
      - Alerts and checks: reference/alerts.md
      - Problems and events: reference/problems.md
      - Operations: reference/operations.md
      - The agent: reference/agent.md
      - Configuration and releases: reference/releases.md
      - Variables and templates: reference/templates.md
      - Jobs and locks: reference/jobs.md
      - SDK guarantees: reference/sdk-guarantees.md
      - SDK parity: reference/parity.md
      - Compatibility with etcd: reference/compatibility.md
      - Differences from Consul: reference/consul-differences.md
      - Consul's keys, sessions and locks: reference/consul-keys.md
      - Performance: reference/performance.md
      - Latency against other stores: reference/latency.md
      - Speed of each feature: reference/feature-speed.md
      - Stability: reference/stability.md
      - Security policy: ../SECURITY.md
      - Release notes: ../CHANGELOG.md
  - API:
      - API references: api.md
      - Rust: api/rust/folkmoot_client/index.html
      - Python: api/python.md
      - Python, blocking: api/python-sync.md
      - Node: api/node/index.html
      - Go: api/go.md
      - Java: api/java/io/folkmoot/package-summary.html
      - Kotlin: api/kotlin/index.html
      - Protocol messages: ../proto/README.md
      - The command for pip and npm: ../deploy/cli/README.md
      - The fixtures for pip and npm: ../testkit/README.md
  - Internals:
      - Architecture: ../ARCHITECTURE.md
      - Inside a member: internals/member.md
      - Layers: internals/layers.md
      - Contributing: ../CONTRIBUTING.md
      - Releasing: internals/releasing.md
      - Backlog: internals/backlog.md
      - Verifier of certificates: ../libs/trust/README.md
      - Formats of configuration: ../sdk-rust/formats/README.md
      - Text files and quoting: ../libs/text/README.md
      - Testing:
          - Test tools: ../testing/README.md
          - Robustness checks of etcd: ../testing/faults/robustness/README.md
          - Power cuts: ../testing/faults/power_cuts/README.md
          - Conformance of the SDKs: ../testing/conformance/README.md
          - Test vectors for Go: ../sdk-go/testdata/README.md
          - Rollout scenarios: ../testing/e2e/rollouts/README.md
          - Third-party software: ../testing/compat/README.md
          - Stable interfaces: ../testing/compat/stability/README.md
          - Mutants: internals/mutants.md
          - Soak test: internals/soak-test.md
      # A folder stands for a list of its pages, followed by these pages.
      - Decisions: decisions/

exclude_docs: |
  /docs.mk
  /requirements.txt
  /site/*
  !/site/style.css

validation:
  nav:
    omitted_files: warn
    # The hook checks the entries, because MkDocs does not build the API references.
    not_found: ignore
  links:
    absolute_links: warn
    anchors: warn
    not_found: warn
    unrecognized_links: warn

hooks:
  - docs/site/hooks.py

theme:
  name: material
  # The system's fonts: the site loads nothing from other hosts.
  font: false
  icon:
    logo: material/account-group
    repo: fontawesome/brands/github
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: teal
      accent: deep orange
      toggle: { icon: material/weather-night, name: Switch to dark mode }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: teal
      accent: deep orange
      toggle: { icon: material/weather-sunny, name: Switch to light mode }
  features:
    - content.action.edit
    - content.code.copy
    - navigation.footer
    - navigation.sections
    - navigation.tabs
    - navigation.tabs.sticky
    - search.highlight
    - toc.follow

extra_css:
  - site/style.css

markdown_extensions:
  - md_in_html
  - tables
  - pymdownx.highlight
  - pymdownx.superfences
  - toc:
      permalink: true
      toc_depth: 3

plugins:
  - search
  # Reads the sources and the stub of the native module, and imports nothing.
  - mkdocstrings:
      enabled: !ENV [DOCS_PYTHON_API, false]
      handlers:
        python:
          paths: [sdk-python/python]
          options:
            allow_inspection: false
            docstring_style: sphinx
            docstring_section_style: list
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            separate_signature: true
            show_if_no_docstring: true
            show_root_toc_entry: false
            show_signature_annotations: true
            show_source: false
            show_symbol_type_heading: true
            signature_crossrefs: true
