site_name: tulle
site_description: An encrypted overlay network with DNS service discovery for Docker, Podman, containerd and Kubernetes
docs_dir: docs
site_dir: site
theme:
  name: material
  font: false
  features: [navigation.sections, navigation.top, content.code.copy]
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      toggle: {icon: material/brightness-7, name: Dark}
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      toggle: {icon: material/brightness-4, name: Light}
extra_css: [site.css]
markdown_extensions:
  - admonition
  - attr_list
  - tables
  - toc: {permalink: true}
  - pymdownx.highlight
  - pymdownx.snippets: {base_path: [docs], check_paths: true}
  - pymdownx.superfences
exclude_docs: |
  examples/
  dev/redirects.py
  __pycache__/
validation:
  nav: {omitted_files: warn, not_found: warn, absolute_links: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
nav:
  - Start:
      - Overview: index.md
      - Quick start: getting-started.md
      - Install and uninstall: install.md
  - Guides:
      - Docker: docker.md
      - Podman and CNI: podman.md
      - Kubernetes: kubernetes.md
      - Migrate from flannel: flannel.md
      - Networks and IPAM: networks.md
      - DNS and service discovery: dns.md
      - Published ports (ingress): published-ports.md
      - Network policy: rules.md
      - Egress gateways: gateways.md
      - Remote access (VPN): laptops.md
  - Operate:
      - Production checklist: production.md
      - Hosts and upgrades: operations.md
      - Ephemeral hosts: ephemeral-hosts.md
      - The host and its firewall: host.md
      - Failover and draining: failover.md
      - Security: security.md
      - Monitoring: metrics.md
      - Troubleshooting and FAQ: troubleshooting.md
  - Reference:
      - How it works: how-it-works.md
      - Limits and failure behaviour: limits.md
      - Benchmarks: measurements.md
      - CLI: commands.md
      - Problem codes: reference/problems.md
      - Variables and labels: configuration.md
      - HTTP API: http-api.md
      - Migration and compatibility: compatibility.md
  - Develop:
      - Architecture: dev/architecture.md
      - Data path: dev/datapath.md
      - Protocol: dev/protocol.md
      - Formats: dev/formats.md
      - Simulate a cluster: dev/simulate.md
      - Releasing: dev/releasing.md
hooks:
  - docs/dev/redirects.py
extra:
  redirects:
    architecture: dev/architecture
    cni: podman#cni
    compose: docker#compose
    concepts/addresses: networks
    concepts/data-path: how-it-works#data-path
    concepts/encryption: security
    concepts/mesh: how-it-works#mesh-and-gossip
    concepts/multicast: networks#multicast
    concepts/names: dns
    concepts/nat: how-it-works#nat-traversal
    docker-swarm: docker#docker-swarm
    from-swarm: compatibility#from-docker-swarm
    home-server: operations#join-with-a-token
    https: published-ports#https-with-caddy
    kernels: install#kernels
    labels: configuration#container-labels
    migration: compatibility#from-weave-net
    protocol: dev/protocol
    simulate: dev/simulate
    weave-commands: compatibility#the-weave-command
