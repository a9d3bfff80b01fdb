# Packages the tree that `scripts/install` creates. `make rpm` passes its path.
Name: pgherd
Version: %{pgherd_version}
Release: 1
Summary: %{pgherd_summary}
License: MIT OR Apache-2.0
Requires(pre): /usr/sbin/useradd
Recommends: etcd

%global __os_install_post %{nil}
%global _build_id_links none
%global debug_package %{nil}

%description
pgherd provides high availability and automatic failover for PostgreSQL. An
agent runs on each server. The agents elect a leader through a DCS, use fencing
to prevent split-brain, and promote a replica when the primary fails.

pgherd is compatible with Patroni's configuration, REST API and commands, and
can replace it one node at a time. The package does not start the service: run
"pgherd init --members", then "systemctl enable --now pgherd".

%package patroni
Summary: pgherd under the names patroni and patronictl
BuildArch: noarch
Requires: pgherd
Provides: patroni
Conflicts: patroni

%description patroni
Provides the commands patroni and patronictl as links to pgherd, for systemd
units, scripts and deployment tools that were written for Patroni.

%install
cp -a %{tree}/. %{buildroot}/
ln -s pgherd %{buildroot}/usr/bin/patroni
ln -s pgherd %{buildroot}/usr/bin/patronictl

%pre
# The same user that the PostgreSQL packages create.
getent group postgres >/dev/null || groupadd -r -g 26 -o postgres
getent passwd postgres >/dev/null ||
    useradd -r -u 26 -o -g postgres -M -N -d /var/lib/pgsql -s /bin/bash -c "PostgreSQL Server" postgres
# A witness has no PostgreSQL package that would create the home directory.
[ -d /var/lib/pgsql ] || install -d -o postgres -g postgres -m 700 /var/lib/pgsql

%post
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi

%preun
# An upgrade does not stop the agent. On removal, the agent shuts down PostgreSQL cleanly and
# releases the leader lock.
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then systemctl --no-reload disable --now pgherd.service pgherd-witness.service || :; fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi

%files
%attr(700, postgres, postgres) %dir /etc/pgherd
%attr(600, postgres, postgres) %config(noreplace) /etc/pgherd/pgherd.yml
%attr(-, root, root) %config(noreplace) /etc/needrestart/conf.d/pgherd.conf
%attr(-, root, root) /usr/bin/pgherd
%attr(-, root, root) /usr/lib/systemd/system-generators/pgherd-generator
%attr(-, root, root) /usr/lib/systemd/system/pgherd.service
%attr(-, root, root) /usr/lib/systemd/system/pgherd-witness.service
%attr(-, root, root) /usr/share/man/man1/pgherd*.1.gz
%attr(-, root, root) /usr/share/bash-completion/completions/pgherd
%attr(-, root, root) /usr/share/zsh/site-functions/_pgherd
%attr(-, root, root) /usr/share/fish/vendor_completions.d/pgherd.fish
%attr(-, root, root) %doc /usr/share/doc/pgherd

%files patroni
%attr(-, root, root) /usr/bin/patroni
%attr(-, root, root) /usr/bin/patronictl
