# Configuration of one pgherd node: /etc/pgherd/pgherd.yml.
#
# For a new cluster, `pgherd init --members` replaces this sample with a complete configuration, as
# long as the sample is unmodified. See docs/start/quickstart.md.
#
# This file is for one of three servers with an external etcd (docs/operate/external-etcd.md). Each
# server resolves the names pg1, pg2 and pg3 (/etc/hosts or DNS). Copy the file to the other servers,
# and change the host name in the lines marked (1), (2) and (3).
#
# The passwords must be the same on all servers, and secret: `pgherd init --sample` writes this file
# with random ones. Commented-out lines show a default or an example, and
# docs/reference/configuration.md describes every key.
# PATRONI_* environment variables override this file.

scope: demo                      # cluster name, the same on all nodes
name: pg1                        # (1) member name, unique per node; do not change it later
# site: dc1                      # availability zone or data center of this node
# namespace: /service            # prefix of all keys in etcd, Consul or ZooKeeper

restapi:
  listen: "*:8008"               # host:port; * listens on all addresses
  connect_address: pg1:8008      # (2) REST API address advertised to the other nodes
  authentication:                # without it, only this host and the members can send changes
    username: admin
    password: change-me-3
  # allowlist:                   # accept unsafe requests only from these networks and hosts
  #   - 10.0.0.0/8
  # allowlist_include_members: false     # true: also accept them from cluster members
  # certfile: /etc/pgherd/rest.crt       # enables HTTPS; the files are reread on reload
  # keyfile: /etc/pgherd/rest.key        # unless the key is in certfile
  # keyfile_password: change-me-4
  # cafile: /etc/pgherd/ca.crt   # CA certificates for verifying clients and other members
  # verify_client: none          # mTLS; optional: for unsafe requests; required: for all requests
  # ciphers: HIGH                # OpenSSL cipher list
  # http_extra_headers: {}       # added to every response
  # https_extra_headers: {}      # added to every HTTPS response
  # request_queue_size: 1024     # listen backlog
  # server_tokens: original      # Server header: original (none), minimal or productonly

# ctl:                           # REST client of commands and members; defaults come from restapi
#   cacert: /etc/pgherd/ca.crt
#   certfile: /etc/pgherd/rest.crt       # required if verify_client is required
#   keyfile: /etc/pgherd/rest.key
#   insecure: false              # true: do not verify the certificates of members

# store:                         # instead of etcd3, pgherd runs etcd; `store: {}` is a single node
#   members: [pg1, pg2, pg3]     # NAME, or NAME=HOST:PORT of its REST API; one can be a witness
#   secret: change-me-6          # from `pgherd store secret`; the same on all nodes
#   port: 2479                   # etcd's client port; its peers use the next one
#   data_dir: /srv/pgherd-store  # default: in state_dir; preferably on a separate disk
#   binary: etcd                 # etcd 3.4 or later
#   secure_restapi: false        # true: HTTPS for the REST API, with certificates from the secret

etcd3:                           # external etcd 3.4 or later; use `etcd:` for the legacy v2 API
                                 # for another DCS, see docs/reference/configuration.md
  hosts:                         # etcd endpoints, as a list or as "pg1:2379,pg2:2379"
    - pg1:2379
    - pg2:2379
    - pg3:2379
  # use_proxies: false           # true: the hosts are proxies; do not discover etcd members
  # protocol: https
  # cacert: /etc/pgherd/etcd-ca.pem
  # cert: /etc/pgherd/etcd-client.pem    # if etcd requires client certificates
  # key: /etc/pgherd/etcd-client.key
  # username: pgherd             # needs read and write permission on the cluster's keys
  # password: change-me-5
  # move_leader: false           # true: move etcd leadership away from the primary's host

# This section is read only once, by the node that bootstraps a new cluster. Afterwards, change the
# dynamic configuration with `pgherd edit-config`.
bootstrap:
  dcs:                           # initial dynamic configuration
    ttl: 30                      # lifetime of the leader lock, in seconds
    loop_wait: 10                # seconds between checks when idle
    retry_timeout: 10            # DCS retry time in seconds; loop_wait + 2 * retry_timeout <= ttl
    maximum_lag_on_failover: 1048576     # maximum lag of a failover candidate, in bytes
    # If this is unset, a synchronous mode fails over when that is faster than crash recovery.
    # primary_start_timeout: 300 # seconds allowed for a primary to start; 0: fail over on a crash
    # failsafe_mode: false       # true: keep the primary without a DCS if all members acknowledge it
    # check_timeline: false      # true: require the latest timeline in a synchronous mode too
    # primary_race_backoff: 0    # seconds to delay a failover while WAL is still arriving
    # member_slots_ttl: 30min    # how long the replication slot of an absent member is kept
    # prewarm_standbys: false    # true: keep the primary's working set in the standbys' memory
    # offload_clones: false      # true: clone a fresh backup or a standby rather than the primary
    # max_timelines_history: 0   # timeline history entries to keep; 0: all
    # discard_unsaved_wal: false # true: a former primary rejoins even if its WAL cannot be saved
    # synchronous_mode: off      # on: commits wait for specific standbys; quorum: for any N
    # synchronous_mode_strict: false       # true: block commits without a synchronous standby
    # synchronous_subscriptions: true      # false: leave synchronous_commit of subscriptions unchanged
    # synchronous_node_count: 1  # number of standbys that must confirm a commit
    # synchronous_spare_count: -1  # further standbys in the quorum; -1: all
    # early_failover: true       # in synchronous modes, fail over before the lease expires
    # early_failover_timeout: 0  # seconds the leader may be unresponsive first; 0: about 1.5
    # maximum_lag_on_syncnode: -1          # maximum lag of a synchronous standby; -1: unlimited
    # primary_stop_timeout: 0    # stop timeout in synchronous modes; 0: pg_ctl_timeout
    # standby_cluster: {host: far.example, port: 5432}   # replicate from a remote primary
    # dcs_outage_demote: fence   # without a DCS, demote at lease expiry (fence) or retry_timeout
    postgresql:
      use_slots: true            # create a replication slot for each member
      use_pg_rewind: true        # rewind a diverged former primary; its WAL is saved first
      parameters:                # PostgreSQL parameters for all members
        max_connections: 100
        # max_wal_senders: 10
        # wal_keep_size: 128MB
  initdb:                        # initdb options, as name or name: value
    - encoding: UTF8
    - data-checksums
  # post_bootstrap: /etc/pgherd/post_bootstrap.sh      # gets a connection string; must succeed
  # method: initdb               # or the name of a section here whose command restores a backup

postgresql:
  listen: "*:5432"               # host[,host]:port
  connect_address: pg1:5432      # (3) PostgreSQL address advertised to other nodes and clients
  data_dir: /var/lib/postgresql/pgherd   # created by pgherd; its user must own a mount point here
  # state_dir: /var/lib/postgresql/pgherd.pgherd # pgherd's state; as durable as data_dir
  bin_dir: /usr/lib/postgresql/15/bin    # PostgreSQL binaries; default: search PATH
  # bin_dir_template: /opt/pg/{major_version}/bin  # for major upgrades; default: from bin_dir
  pgpass: /var/lib/postgresql/pgherd.pgpass      # replication password file, written by pgherd
  authentication:
    superuser:
      username: postgres
      password: change-me-1
    replication:
      username: replicator
      password: change-me-2
  pg_hba:                        # replaces pg_hba.conf; if unset, pgherd does not manage the file
    - local all all peer
    - host all all 127.0.0.1/32 scram-sha-256
    - host all all ::1/128 scram-sha-256
    - host all all 0.0.0.0/0 scram-sha-256
    - host replication replicator 127.0.0.1/32 scram-sha-256
    - host replication replicator 0.0.0.0/0 scram-sha-256
  # pg_ident: []                 # replaces pg_ident.conf
  # pg_hosts: []                 # replaces pg_hosts.conf, since PostgreSQL 19
  # parameters_replica: {}       # parameters while a replica; also _primary and _standby_leader
  # pg_hba_primary: []           # replaces pg_hba.conf while the primary; also pg_ident_<role>
  # recovery_conf: {}            # restore_command and other recovery parameters
  # config_dir: /etc/postgresql/demo             # if postgresql.conf is not in data_dir
  # custom_conf: /etc/postgresql/demo/my.conf    # included instead of the original postgresql.conf
  # proxy_address: 127.0.0.1:6432                # a connection pooler in front of this server
  # use_unix_socket: false       # true: connect through the Unix socket instead of TCP
  # pg_ctl_timeout: 60           # if set, also kills a shutdown that makes progress
  # callbacks:                   # commands that pgherd runs with <action> <role> <scope>
  #   on_start: /etc/pgherd/callback.sh
  #   on_stop: /etc/pgherd/callback.sh
  #   on_restart: /etc/pgherd/callback.sh
  #   on_reload: /etc/pgherd/callback.sh
  #   on_role_change: /etc/pgherd/callback.sh
  # callback_timeout: 60         # seconds allowed for each callback
  # pre_promote: /etc/pgherd/may-lead.sh         # must succeed before this node is promoted
  # before_stop: /etc/pgherd/farewell.sh         # runs before PostgreSQL is shut down
  # after_upgrade: /etc/pgherd/after-upgrade.sh  # prepares the WAL archive after a major upgrade
  # basebackup: []               # additional pg_basebackup options
  # create_replica_methods: [backrest, basebackup]       # tried in this order
  # backrest: {command: pgbackrest --stanza=main --delta restore, keep_data: true, no_leader: true, no_params: true}
  # use_pg_rewind: false         # overrides the dynamic configuration on this node
  # rewind: []                   # additional pg_rewind options
  # remove_data_directory_on_rewind_failure: false       # true: reinitialize if pg_rewind fails
  # remove_data_directory_on_diverged_timelines: false   # true: also if pg_rewind is unavailable
  # parameters: {}               # PostgreSQL parameters for this node only

# tags:                          # custom tags appear in `list` and in checks: /replica?tag_zone=b
#   nofailover: false            # true: never promote this node
#   failover_priority: 1         # the highest wins among equally advanced replicas; 0: never
#   noloadbalance: false         # true: GET /replica returns 503
#   clonefrom: false             # true: new replicas are cloned from this node
#   nosync: false                # true: never a synchronous standby
#   sync_priority: 1             # the highest is chosen as synchronous standby first; 0: never
#   zone: b

# backup:                        # scheduled backups with pgBackRest; the same on all nodes
#   repository: /mnt/backup      # a shared directory, or s3://bucket/path

# pgbouncer:                     # pause clients during a switchover so that they see no errors
#   poolers: ["host=127.0.0.1 port=6432 user=pgherd password=change-me-3"]   # admin consoles
#   databases: {app: app}        # PgBouncer database name: PostgreSQL database
#   databases_file: /etc/pgbouncer/databases.ini         # written by pgherd for pgbouncer.ini
#   pause_timeout: 5             # seconds allowed for open transactions to finish
#   on_pause_timeout: continue   # or cancel: abort the switchover

# watchdog:                      # resets this host if it hangs while it is the primary
#   mode: automatic              # off; automatic: if available; required: no promotion without it
#   device: /dev/watchdog        # must be writable by pgherd's user
#   safety_margin: 5             # seconds between the reset and ttl expiry; -1: half of ttl

# virtual_ip:                    # a floating address that follows the leader, or a list of them
#   address: 10.0.0.10/24        # must not be the address of any server
#   interface: eth0
#   role: primary                # replica: follow one of the replicas

# events:                        # webhooks that receive this node's events
#   webhooks: []                 # {url: "http://host/path", types: [leader, role], secret: KEY}

log:
  level: INFO                    # DEBUG, INFO, WARNING, ERROR or CRITICAL
  # dir: /var/log/pgherd         # write patroni.log in this directory instead of standard error
  # format: "%(asctime)s %(levelname)s: %(message)s"
