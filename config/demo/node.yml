# Configuration template for a demo node. `pgherd demo` fills in the upper-case placeholders and
# prints the directory of the generated files at startup.
scope: demo
name: NAME
namespace: /service

restapi:
  listen: 127.0.0.1:REST_PORT
  connect_address: 127.0.0.1:REST_PORT

store:
  members: [STORE_MEMBERS]
  secret: STORE_SECRET
  port: STORE_PORT

bootstrap:
  dcs:
    ttl: 30                   # the default; early failover does not wait for it
    maximum_lag_on_failover: 1048576
    synchronous_mode: true    # acknowledged commits survive the loss of the primary
    synchronous_mode_strict: true   # commits wait while no standby is available
    postgresql:
      use_slots: true
      parameters:
        max_connections: 50
        wal_keep_size: 64MB
  initdb:
    - encoding: UTF8
    - data-checksums

postgresql:
  listen: 127.0.0.1:PG_PORT
  connect_address: 127.0.0.1:PG_PORT
  data_dir: DIRECTORY/data
  bin_dir: BIN_DIR
  pgpass: DIRECTORY/pgpass
  authentication:
    superuser:
      username: postgres
      password: demo-super
    replication:
      username: replicator
      password: demo-repl
  parameters:
    unix_socket_directories: DIRECTORY
    fsync: "on"
    shared_buffers: 16MB
  pg_hba:
    - local all all scram-sha-256
    - host all all 127.0.0.1/32 scram-sha-256
    - host replication replicator 127.0.0.1/32 scram-sha-256

log:
  level: INFO
