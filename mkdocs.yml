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
      - Overview: ../README.md
      - Five-minute tour: tour.md
      - Concepts: concepts.md
      - The command line: command-line.md
      - The console: console.md
      - Your language:
          - All languages: languages.md
          - Rust: ../sdk-rust/README.md
          - Python: ../sdk-python/README.md
          - FastAPI and Django: python-services.md
          - Node: ../sdk-node/README.md
          - Fastify, Express and NestJS: node-services.md
          - Python and Node with etcd: keep-etcd.md
          - Go: ../sdk-go/README.md
          - Java and Kotlin: ../sdk-jvm/README.md
          - Spring Boot: spring.md
          - Ruby: ../sdk-ruby/README.md
          - .NET: dotnet.md
          - Observe an application: observability.md
      - Evaluate it:
          - Comparison with other stores: comparison.md
          - Can you trust it?: trust.md
          - Real programs under faults: programs-under-faults.md
  - Guides:
      - Discover services:
          - Register and call a service: discovery.md
          - Connect a gateway: gateways.md
          - The agent: agent.md
          - An agent on each host: agent-on-demand.md
      - Configure services:
          - Read configuration in a program: typed-config.md
          - Write configuration items: config-items.md
          - Release, stage and roll back: releases.md
          - Encrypt secrets: secrets.md
          - Require approval: approval.md
          - Variables and templates: templates.md
          - Stable and failed releases: release-states.md
          - Rolling restarts: rolling-restarts.md
      - Coordinate work:
          - Choose a recipe: choosing.md
          - Elect a leader: leaders.md
          - Run a command under a lock: locks.md
          - Jobs and shards: jobs.md
          - Queues: queues.md
      - Prepare a program for production:
          - Credentials and rights: rights.md
          - Test your program: testing.md
      - Run Folkmoot:
          - Install: install.md
          - The Helm chart: chart.md
          - Start a cluster: cluster.md
          - Move from etcd, and back: migration.md
          - Replace etcd's image: from-etcd-image.md
          - Move from Consul: from-consul.md
          - Move from Nacos or Eureka: from-nacos-eureka.md
          - Check a cluster: inspect.md
          - Find silent damage: scrub.md
          - Be on call: on-call.md
          - Operate a cluster: operations.md
          - Size a cluster for a fleet: sizing.md
          - Back up a cluster: backups.md
          - Recover and restore: restore.md
          - Upgrade and roll back: upgrades.md
          - Everyday questions: history.md
          - Secure a cluster: security.md
          - Logins without stored passwords: logins.md
          - Single sign-on and contexts: single-sign-on.md
          - Identity providers: providers.md
          - API tokens: tokens.md
          - Choose a storage engine: engines.md
          - Replace etcd in Kubernetes: kubernetes.md
      - Gateways and other clients:
          - HAProxy: gateways/haproxy.md
          - nginx: gateways/nginx.md
          - Caddy: gateways/caddy.md
          - Traefik: gateways/traefik.md
          - APISIX: gateways/apisix.md
          - Fabio: gateways/fabio.md
          - Spring Cloud: gateways/spring.md
          - Envoy: gateways/envoy.md
          - gRPC clients: gateways/grpc.md
          - Go programs: gateways/go.md
          - Services of go-zero and Kratos: gateways/frameworks.md
          - Prometheus: gateways/prometheus.md
          - Programs written for Consul: gateways/consul-clients.md
          - Programs with state in Consul: gateways/consul-storage.md
          - Differences from Consul: consul-differences.md
      - Example systems:
          - A gateway and its backends: ../examples/gateway/README.md
          - Services that reload configuration: ../examples/config-watch/README.md
          - Leaders in four languages: ../examples/leader-election/README.md
          - Change several keys at once: ../examples/transfer/README.md
          - Sell nothing twice: ../examples/flash-sale/README.md
  - Reference:
      - Server:
          - Settings: server-settings.md
          - Alerts and checks: alerts.md
          - Problems and events: on-call-reference.md
          - Reference for operators: operations-reference.md
          - Limits: limits.md
          - Compatibility with etcd: compatibility.md
          - Performance: performance.md
          - Latency against other stores: latency.md
      - Details of the guides:
          - Jobs and locks: jobs-reference.md
          - Releases: releases-reference.md
          - Variables and templates: templates-reference.md
          - The agent: agent-reference.md
          - Consul's keys, sessions and locks: consul-keys.md
      - SDKs:
          - Guarantees: recipes.md
          - Parity: parity.md
      - Project:
          - Known limitations: open.md
          - Stability: stability.md
          - Security policy: ../SECURITY.md
          - Changelog: ../CHANGELOG.md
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
  - Internals:
      - Architecture: ../ARCHITECTURE.md
      - Contributing: ../CONTRIBUTING.md
      - Releasing: releasing.md
      - Backlog: backlog.md
      - Verifier of certificates: ../crates/trust/README.md
      - Testing:
          - Test tools: ../testing/README.md
          - Nightly tests: ../testing/nightly.md
          - Test durations: ../testing/durations.md
          - Robustness checks of etcd: ../testing/faults/robustness/README.md
          - Power cuts: ../testing/faults/power_cuts/README.md
          - Conformance of the SDKs: ../testing/conformance/README.md
          - Test vectors for Go: ../sdk-go/testdata/README.md
          - Rollout scenarios: ../testing/e2e/rollouts/README.md
          - Third-party software: ../testing/compat/README.md
          - Mutants: mutants.md
          - Soak test: soak-test.md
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
