# The ways in which public Compose files run etcd's image and Bitnami's. Only the image is ours.
name: moved

x-store: &store
  image: ${FOLKMOOT_IMAGE}
  healthcheck: { test: [CMD, etcdctl, endpoint, health] }

x-protected: &protected
  <<: *store
  healthcheck: { test: [CMD, etcdctl, "--user=root:example", endpoint, health] }

x-cluster: &cluster
  ETCD_ROOT_PASSWORD: example
  ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
  ETCD_INITIAL_CLUSTER: a=http://cluster:2380,b=http://cluster-b:2380,c=http://cluster-c:2380
  ETCD_INITIAL_CLUSTER_STATE: new

services:
  # ---- etcd's image ----

  # As for Milvus: flags with one dash, and a host directory that belongs to root.
  command:
    <<: *store
    command: etcd -listen-client-urls http://0.0.0.0:2379 -advertise-client-urls=http://127.0.0.1:2379 --data-dir /etcd
    environment: [ETCD_AUTO_COMPACTION_MODE=revision, ETCD_AUTO_COMPACTION_RETENTION=500, ETCD_SNAPSHOT_COUNT=20000]
    volumes: ["./host:/etcd"]

  variables:
    <<: *store
    environment:
      ETCD_DATA_DIR: /etcd-data
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://variables:2379
    volumes: ["data:/etcd-data"]

  # Without --data-dir, etcd writes to the root directory.
  full-path:
    <<: *store
    command: /usr/local/bin/etcd --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://0.0.0.0:2379
    healthcheck: { test: [CMD, /usr/local/bin/etcdctl, "--endpoints=http://localhost:2379", endpoint, status] }
    volumes: ["data:/default.etcd"]

  entry-point:
    <<: *store
    entrypoint: /usr/local/bin/etcd
    command: --data-dir=store --listen-client-urls=http://0.0.0.0:2379 --advertise-client-urls=http://entry-point:2379
    volumes: ["data:/store"]

  config-file:
    <<: *store
    command: [etcd, --config-file, /etc/etcd/etcd.yaml]
    volumes: ["./etcd.yaml:/etc/etcd/etcd.yaml:ro", "data:/var/lib/etcd"]

  # ---- Bitnami's image ----

  # As for Dynamo.
  defaults:
    <<: *store
    environment: [ALLOW_NONE_AUTHENTICATION=yes]
    volumes: ["data:/bitnami"]

  # As for APISIX. Bitnami's scripts override this data directory.
  v2:
    <<: *store
    environment:
      ALLOW_NONE_AUTHENTICATION: "yes"
      ETCD_DATA_DIR: /unused
      ETCD_ENABLE_V2: "true"
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_ADVERTISE_CLIENT_URLS: http://v2:2379
    volumes: ["data:/bitnami/etcd"]

  # As for Patroni.
  bitnami-path:
    <<: *store
    command: /opt/bitnami/etcd/bin/etcd --data-dir /bitnami/etcd --listen-client-urls http://0.0.0.0:2379
    healthcheck: { test: [CMD, /opt/bitnami/etcd/bin/etcdctl, member, list] }
    volumes: ["data:/bitnami/etcd"]

  password:
    <<: *protected
    environment: [ALLOW_NONE_AUTHENTICATION=no, ETCD_ROOT_PASSWORD=example]
    volumes: ["data:/bitnami/etcd/data"]

  secret:
    <<: *protected
    user: "1001"
    environment: [ETCD_ROOT_PASSWORD_FILE=/run/secrets/password]
    secrets: [password]
    volumes: ["data:/bitnami/etcd"]

  bitnami-file:
    <<: *protected
    environment: [ETCD_ROOT_PASSWORD=example]
    volumes: ["./etcd.yaml:/opt/bitnami/etcd/conf/etcd.yaml:ro", "data:/bitnami/etcd"]

  cluster:
    <<: *protected
    depends_on: [cluster-b, cluster-c]
    environment: { <<: *cluster, ETCD_NAME: a, ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://cluster:2380" }
    volumes: ["data:/bitnami/etcd"]
  cluster-b:
    <<: *protected
    environment: { <<: *cluster, ETCD_NAME: b, ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://cluster-b:2380" }
    volumes: ["data-b:/bitnami/etcd"]
  cluster-c:
    <<: *protected
    environment: { <<: *cluster, ETCD_NAME: c, ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://cluster-c:2380" }
    volumes: ["data-c:/bitnami/etcd"]

volumes: { data: {}, data-b: {}, data-c: {} }
secrets: { password: { file: ./password } }
