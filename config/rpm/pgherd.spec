# Packages the tree that `scripts/install` and `scripts/install-patroni` create. `make rpm` passes its path.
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
Summary: pgherd as a replacement for the package patroni
BuildArch: noarch
Requires: pgherd = %{version}-%{release}
# The packages for each DCS require Patroni's exact release. A name without a version matches them all.
Provides: patroni, patroni-consul, patroni-etcd, patroni-zookeeper
# With Obsoletes, `dnf upgrade` would replace Patroni unasked.
Conflicts: patroni

%description patroni
Provides the commands patroni and patronictl as links to pgherd, and the unit
patroni.service.

Installing this package on a running Patroni member restarts that member, and
its PostgreSQL server, under pgherd. Upgrades restart nothing.

%install
cp -a %{tree}/. %{buildroot}/

%pre
# The same user that the PostgreSQL packages create.
getent group postgres >/dev/null || groupadd -r -g 26 -o postgres
getent passwd postgres >/dev/null ||
    useradd -r -u 26 -o -g postgres -M -N -d /var/lib/pgsql -s /bin/bash -c "PostgreSQL Server" postgres
# A witness has no PostgreSQL package that would create the home directory.
[ -d /var/lib/pgsql ] || install -d -o postgres -g postgres -m 700 /var/lib/pgsql

%post
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    # For a running instance, this only starts the proxy of pgherd-generator.
    systemctl list-units --plain --no-legend --state=active 'pgherd@*.service' 'pgherd-witness@*.service' | cut -d ' ' -f 1 |
        xargs --no-run-if-empty systemctl start --no-block --job-mode=fail || :
fi

%preun
# An upgrade does not stop the agent. On removal, the agent shuts down PostgreSQL cleanly and
# releases the leader lock.
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    # These refuse a stop if they are unused.
    systemctl --no-reload disable --now pgherd.service pgherd-witness.service 2>/dev/null || :
    systemctl --no-reload disable pgherd@.service pgherd-witness@.service || :
    systemctl stop 'pgherd@*.service' 'pgherd-witness@*.service' || :
fi

%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi

%post patroni
# Patroni is removed after this scriptlet, and then stops and disables patroni.service.
if [ "$1" = 1 ] && [ -d /run/systemd/system ]; then
    /usr/share/pgherd/patroni-units >/run/pgherd-patroni.running || :
    if systemctl --quiet is-enabled patroni.service; then touch /run/pgherd-patroni.enabled; fi
fi

%posttrans patroni
if [ -d /run/systemd/system ]; then systemctl daemon-reload || :; fi
if [ -e /run/pgherd-patroni.enabled ]; then systemctl --quiet enable patroni.service || :; fi
if [ -s /run/pgherd-patroni.running ]; then xargs systemctl restart </run/pgherd-patroni.running || :; fi
rm -f /run/pgherd-patroni.enabled /run/pgherd-patroni.running

%preun patroni
# When Patroni replaces this package, its files are already installed.
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    if [ -L /usr/bin/patroni ]; then
        /usr/share/pgherd/patroni-units | xargs --no-run-if-empty systemctl stop || :
        systemctl --no-reload disable patroni.service || :
    else
        /usr/share/pgherd/patroni-units >/run/pgherd-patroni.running || :
        xargs --no-run-if-empty systemctl stop </run/pgherd-patroni.running || :
    fi
fi

%postun patroni
if [ "$1" = 0 ] && [ -d /run/systemd/system ]; then
    systemctl daemon-reload || :
    if [ -s /run/pgherd-patroni.running ]; then xargs systemctl start </run/pgherd-patroni.running || :; fi
    rm -f /run/pgherd-patroni.running
fi

%files
%attr(700, postgres, postgres) %dir /etc/pgherd
%attr(600, postgres, postgres) %config(noreplace) /etc/pgherd/pgherd.yml
%attr(-, root, root) %config(noreplace) /etc/needrestart/conf.d/pgherd.conf
%attr(-, root, root) /usr/bin/pgherd
%attr(-, root, root) /usr/lib/systemd/system-generators/pgherd-generator
%attr(-, root, root) /usr/lib/systemd/system/pgherd.service
%attr(-, root, root) /usr/lib/systemd/system/pgherd@.service
%attr(-, root, root) /usr/lib/systemd/system/pgherd-witness.service
%attr(-, root, root) /usr/lib/systemd/system/pgherd-witness@.service
%attr(-, root, root) /usr/share/man/man1/pgherd*.1.gz
%attr(-, root, root) /usr/share/bash-completion/completions/pgherd
%attr(-, root, root) /usr/share/zsh/site-functions/_pgherd
%attr(-, root, root) /usr/share/fish/vendor_completions.d/pgherd.fish
%attr(-, root, root) %doc /usr/share/doc/pgherd

%files patroni
%attr(-, root, root) /usr/bin/patroni
%attr(-, root, root) /usr/bin/patronictl
%attr(-, root, root) /usr/lib/systemd/system/patroni.service
%attr(-, root, root) /usr/lib/systemd/system/patroni.service.d
%attr(-, root, root) /usr/lib/systemd/system/patroni@.service.d
%attr(-, root, root) /usr/share/pgherd
