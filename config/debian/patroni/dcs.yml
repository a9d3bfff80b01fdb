# pg_createconfig_patroni copies this DCS section into each configuration. Keep exactly one.

#etcd3:
#  hosts: 10.0.0.1:2379,10.0.0.2:2379,10.0.0.3:2379

#consul:
#  host: 127.0.0.1:8500

zookeeper:
  hosts: 127.0.0.1:2181
