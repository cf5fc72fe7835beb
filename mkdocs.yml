site_name: tulle
site_description: Container networking across hosts, with no server and no key-value store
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
validation:
  nav: {omitted_files: warn, not_found: warn, absolute_links: warn}
  links: {not_found: warn, anchors: warn, absolute_links: warn, unrecognized_links: warn}
nav:
  - index.md
  - install.md
  - getting-started.md
  - Tasks:
      - Compose on two servers: compose.md
      - A server at home: home-server.md
      - HTTPS for all hosts: https.md
      - From Docker Swarm: from-swarm.md
  - Docker:
      - Networks and containers: docker.md
      - In a swarm: docker-swarm.md
  - Podman: podman.md
  - Kubernetes: kubernetes.md
  - containerd, Nomad and others (CNI): cni.md
  - Isolated networks: networks.md
  - Who may connect: rules.md
  - Container labels: labels.md
  - Ports on every host: published-ports.md
  - Gateways: gateways.md
  - Failover and draining: failover.md
  - Laptops and phones: laptops.md
  - Operation:
      - Operations: operations.md
      - Troubleshooting: troubleshooting.md
      - Metrics: metrics.md
      - Kernels: kernels.md
      - Measurements: measurements.md
  - Concepts:
      - Mesh and partitions: concepts/mesh.md
      - Addresses: concepts/addresses.md
      - Names: concepts/names.md
      - Data path: concepts/data-path.md
      - Encryption: concepts/encryption.md
      - Hosts behind NAT: concepts/nat.md
      - Multicast and IPv6: concepts/multicast.md
  - Reference:
      - Commands: commands.md
      - HTTP API: http-api.md
      - Compatibility: compatibility.md
  - From Weave Net:
      - Migration: migration.md
      - Commands, flags, variables: weave-commands.md
  - For developers:
      - Architecture: architecture.md
      - Protocol: protocol.md
      - Simulate a cluster: simulate.md
