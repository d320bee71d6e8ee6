# Five nodes and the monitor in containers on one machine: docker compose -f packaging/container/compose.yaml up
# They use config/production.toml, whose host names match the containers.
name: vaultdb

x-container: &container
  image: vaultdb
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 30s  # longer than `stop_deadline_ms` of the configuration
  mem_limit: 1g           # the caches adapt to it

services:
  node0:
    <<: *container
    build: {context: ../.., dockerfile: packaging/container/Dockerfile}
    hostname: vault0.internal
    networks: {default: {aliases: [vault0.internal]}}
    command: [node, --id, "0", --config, /etc/vaultdb/production.toml]
    ports: ["127.0.0.1:11000:11000", "127.0.0.1:13000:13000"]
    volumes: ["../../config/production.toml:/etc/vaultdb/production.toml:ro", "node0:/var/lib/vaultdb"]
  node1:
    <<: *container
    hostname: vault1.internal
    networks: {default: {aliases: [vault1.internal]}}
    command: [node, --id, "1", --config, /etc/vaultdb/production.toml]
    ports: ["127.0.0.1:11001:11000", "127.0.0.1:13001:13000"]
    volumes: ["../../config/production.toml:/etc/vaultdb/production.toml:ro", "node1:/var/lib/vaultdb"]
  node2:
    <<: *container
    hostname: vault2.internal
    networks: {default: {aliases: [vault2.internal]}}
    command: [node, --id, "2", --config, /etc/vaultdb/production.toml]
    ports: ["127.0.0.1:11002:11000", "127.0.0.1:13002:13000"]
    volumes: ["../../config/production.toml:/etc/vaultdb/production.toml:ro", "node2:/var/lib/vaultdb"]
  node3:
    <<: *container
    hostname: vault3.internal
    networks: {default: {aliases: [vault3.internal]}}
    command: [node, --id, "3", --config, /etc/vaultdb/production.toml]
    ports: ["127.0.0.1:11003:11000", "127.0.0.1:13003:13000"]
    volumes: ["../../config/production.toml:/etc/vaultdb/production.toml:ro", "node3:/var/lib/vaultdb"]
  node4:
    <<: *container
    hostname: vault4.internal
    networks: {default: {aliases: [vault4.internal]}}
    command: [node, --id, "4", --config, /etc/vaultdb/production.toml]
    ports: ["127.0.0.1:11004:11000", "127.0.0.1:13004:13000"]
    volumes: ["../../config/production.toml:/etc/vaultdb/production.toml:ro", "node4:/var/lib/vaultdb"]
  monitor:
    <<: *container
    command: [monitor, --set, monitor.host=0.0.0.0, --config, /etc/vaultdb/production.toml]
    ports: ["127.0.0.1:11100:11100"]
    volumes: ["../../config/production.toml:/etc/vaultdb/production.toml:ro", "monitor:/var/lib/vaultdb"]
  # Started by `--profile archive`, once the configuration has `archive` in [backup].
  archiver:
    <<: *container
    profiles: [archive]
    command: [archive, --config, /etc/vaultdb/production.toml]
    environment: [AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION, AWS_ENDPOINT_URL]
    volumes: ["../../config/production.toml:/etc/vaultdb/production.toml:ro", "archiver:/var/lib/vaultdb"]

volumes: {node0: , node1: , node2: , node3: , node4: , monitor: , archiver: }
